"""Transactions across PostgreSQL databases: all of them commit, or none.

    with transaction(client, {"orders-db": orders, "stock-db": stock}):
        orders.execute("insert into orders values (42)")
        stock.execute("update stock set left = left - 1")

Each database prepares its part (`PREPARE TRANSACTION`), the cluster decides, and each database
commits or rolls back. If a client dies in between, `recover` finishes the prepared parts.

`participant` and `step` apply the requests of a saga exactly once, in a web service and in a
`Saga`. `send` ties a message to a local commit.

- `transactions`, `participants`, `steps`, `outbox`, `recovery`: the public functions.
- `branches`: one database's part of a transaction.
- `responses`: a step's HTTP response.
- `orms`: SQLAlchemy's and Django's state in these transactions.
- `databases`, `schema`: connection checks and the tables.
- `identity`: the cluster id in the names of prepared parts.
"""

from raftcoord.contrib.postgres.branches import Damaged
from raftcoord.contrib.postgres.outbox import async_send, send
from raftcoord.contrib.postgres.participants import Participant, participant
from raftcoord.contrib.postgres.recovery import Part, recover
from raftcoord.contrib.postgres.responses import StepResponse
from raftcoord.contrib.postgres.schema import SETUP
from raftcoord.contrib.postgres.steps import Step, async_step, step
from raftcoord.contrib.postgres.transactions import Begun, branch, transaction

__all__ = [
    "SETUP",
    "Begun",
    "Damaged",
    "Part",
    "Participant",
    "Step",
    "StepResponse",
    "async_send",
    "async_step",
    "branch",
    "participant",
    "recover",
    "send",
    "step",
    "transaction",
]
