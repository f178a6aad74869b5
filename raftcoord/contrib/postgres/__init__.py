"""Transactions across PostgreSQL databases: all of them commit, or none.

    with transaction(client, {"orders-db": orders, "stock-db": stock}):
        orders.execute("insert into orders values (42)")
        stock.execute("update stock set left = left - 1")

Each database prepares its part (`PREPARE TRANSACTION`), the cluster decides, and each database
commits or rolls back. If a client dies in between, `recover` finishes the prepared parts.

- `transactions`, `recovery`: the public functions.
- `branches`: one database's part of a transaction.
- `databases`: connection checks and the schema.
- `identity`: the cluster id in the names of prepared parts.
"""

from raftcoord.contrib.postgres.branches import Damaged
from raftcoord.contrib.postgres.databases import SETUP
from raftcoord.contrib.postgres.recovery import Part, recover
from raftcoord.contrib.postgres.transactions import Begun, branch, transaction

__all__ = ["SETUP", "Begun", "Damaged", "Part", "branch", "recover", "transaction"]
