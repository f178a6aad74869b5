"""Transactions across PostgreSQL databases: all of them commit, or none.

    with transaction(client, {"orders-db": orders, "stock-db": stock}):
        orders.execute("insert into orders values (42)")
        stock.execute("update stock set left = left - 1")

Each database prepares its part (`PREPARE TRANSACTION`), the cluster decides, and each database
commits or rolls back. If a client dies in between, `recover` finishes the prepared parts.

`participant` and `step` apply the requests of a saga exactly once, in a web service and in a
`Saga`. `send` and `saga` tie a message or a saga to a local commit. `fence` rejects the
transactions of a former lock holder.

- `transactions`, `participants`, `steps`, `outbox`, `fences`, `recovery`: the public functions.
- `branches`: one database's part of a transaction.
- `timeouts`: a transaction's timeout as a limit on its statements.
- `blockers`: the prepared part behind which a statement has timed out.
- `relay`, `queue`: delivery of the outbox.
- `responses`: a step's HTTP response.
- `drivers`: psycopg, psycopg2 and asyncpg behind one interface, for steps, outbox and fences.
- `wrappers`, `orms`: SQLAlchemy's and Django's connections, and their state in these transactions.
- `begin_hooks`: SQLAlchemy's hooks at the start of a transaction.
- `databases`, `schema`: connection checks and the tables.
- `copies`: which parts belong to a database, and which to a copy of it.
- `identity`: the cluster id in the names of prepared parts.
"""

from typing import TYPE_CHECKING

from raftcoord.client.runtime import imports
from raftcoord.contrib.postgres.fences import async_fence, fence
from raftcoord.contrib.postgres.outbox import async_saga, async_send, saga, send
from raftcoord.contrib.postgres.participants import Participant, participant
from raftcoord.contrib.postgres.responses import StepResponse
from raftcoord.contrib.postgres.schema import SETUP
from raftcoord.contrib.postgres.steps import Step, async_step, step

if TYPE_CHECKING:
    from raftcoord.contrib.postgres.branches import Damaged
    from raftcoord.contrib.postgres.recovery import Part, recover
    from raftcoord.contrib.postgres.transactions import Begun, branch, transaction
else:
    _NEED_PSYCOPG = {
        "Damaged": "branches",
        **dict.fromkeys(("Part", "recover"), "recovery"),
        **dict.fromkeys(("Begun", "branch", "transaction"), "transactions"),
    }

    def __getattr__(name: str) -> object:
        """Import psycopg 3 only for the names that need it: a service may have another driver."""
        if name not in _NEED_PSYCOPG:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(imports.load(f"{__name__}.{_NEED_PSYCOPG[name]}"), name)


__all__ = [
    "SETUP",
    "Begun",
    "Damaged",
    "Part",
    "Participant",
    "Step",
    "StepResponse",
    "async_fence",
    "async_saga",
    "async_send",
    "async_step",
    "branch",
    "fence",
    "participant",
    "recover",
    "saga",
    "send",
    "step",
    "transaction",
]
