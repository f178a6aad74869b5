"""PostgreSQL's operations for `raftcoord.contrib.sql`, whose functions can be imported here too.

- `drivers`: psycopg, psycopg2 and asyncpg, with the operations of steps, the outbox and fences.
- `preparing`, `parts`, `branches`: two-phase commit, by `PREPARE TRANSACTION`.
- `keys`: the rows that make such a transaction safe to repeat.
- `timeouts`: a transaction's timeout as a limit on its statements.
- `blockers`: the prepared part behind which a statement has timed out.
- `recovering`, `records`, `relay`, `databases`: recovery of the outbox and of old steps.
- `schema`: the tables.
- `copies`: which parts belong to a database, and which to a copy of it.
"""

import sys

from raftcoord.contrib import sql
from raftcoord.contrib.postgres.schema import SETUP
from raftcoord.contrib.sql import (
    AlreadyCommitted,
    Begun,
    Damaged,
    KeyReused,
    Part,
    Participant,
    Step,
    StepResponse,
    TryAgain,
    async_fence,
    async_saga,
    async_send,
    async_step,
    async_transaction,
    branch,
    fence,
    participant,
    recover,
    saga,
    send,
    step,
    transaction,
)

# Programs may import a public name from the module that defines it.
for _name in "fences", "outbox", "participants", "recovery", "responses", "steps", "transactions":
    globals()[_name] = sys.modules[f"{__name__}.{_name}"] = getattr(sql, _name)

__all__ = [
    "SETUP",
    "AlreadyCommitted",
    "Begun",
    "Damaged",
    "KeyReused",
    "Part",
    "Participant",
    "Step",
    "StepResponse",
    "TryAgain",
    "async_fence",
    "async_saga",
    "async_send",
    "async_step",
    "async_transaction",
    "branch",
    "fence",
    "participant",
    "recover",
    "saga",
    "send",
    "step",
    "transaction",
]
