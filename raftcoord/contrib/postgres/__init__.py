"""Transactions across PostgreSQL databases: all of them commit, or none.

    with transaction(client, {"orders-db": orders, "stock-db": stock}):
        orders.execute("insert into orders values (42)")
        stock.execute("update stock set left = left - 1")

Each database prepares its part (`PREPARE TRANSACTION`), the cluster decides, and each database
commits or rolls back. If a client dies in between, `recover` finishes the prepared parts.

`step` applies the requests of a saga exactly once, and `send` ties a message to a local commit.

- `transactions`, `steps`, `outbox`, `recovery`: the public functions.
- `branches`: one database's part of a transaction.
- `responses`: a step's HTTP response.
- `databases`, `schema`: connection checks and the tables.
- `identity`: the cluster id in the names of prepared parts.
"""

from raftcoord.contrib.postgres.branches import Damaged
from raftcoord.contrib.postgres.outbox import async_send, send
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
    "Step",
    "StepResponse",
    "async_send",
    "async_step",
    "branch",
    "recover",
    "send",
    "step",
    "transaction",
]
