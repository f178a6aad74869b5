"""Fences, saga steps, an outbox and two-phase commit, for PostgreSQL, MySQL, MariaDB and SQLite.

    with sql.transaction(client, {"orders-db": orders, "stock-db": stock}):
        orders.cursor().execute("insert into orders values (42)")
        stock.cursor().execute("update stock set pieces = pieces - 1")

Each database prepares its part, the cluster decides, and each database commits or rolls back. If a
client dies in between, `recover` finishes the prepared parts.

`Database.lock` runs a block in one transaction under a lock.

`Database`, `participant` and `step` apply the requests of a saga exactly once, in a `Saga` and in a
web service. `send` and `saga` tie a message or a saga to a local commit. `fence` rejects the
transactions of a former lock holder, and `Database` those of a `Poller`'s former worker.

`signal`, `cancel` and `status` use the row that a `Saga` with `db=` keeps for each run.

This package has the course of each function, and no SQL of any one database. The packages
`postgres`, `mysql` and `sqlite` beside it supply the operations.

- `transactions`, `database`, `participants`, `steps`, `outbox`, `backlog`, `fences`, `recovery`,
  `tables`: the public functions.
- `run_calls`: the public functions `signal`, `cancel` and `status`.
- `runs`: the row of each run of a `Saga` with `db=`.
- `sources`: the engines, pools and functions from which a `Database` takes its connections.
- `connecting`: the relay's connection beside such a source, and the pools that the library opens.
- `rounds`: the transaction around a `Poller`'s function, or a lock's block.
- `locks`: the block of `Database.lock`.
- `two_phase`: the course of a transaction.
- `databases`: chooses the database and the driver by the connection.
- `operations`: what a database must supply.
- `orms`: SQLAlchemy's and Django's connections, and their state in these transactions.
- `delivery`: passes the outbox to the cluster.
- `cursor`: where a delivery starts to read.
- `held_rows`: the rows of sagas whose window is full.
- `wakes`: passes signals and cancels to the cluster.
- `run_keys`: how a row says that its key is generated or remembered.
- `clean_up`: deletes old rows.
- `responses`: a step's HTTP response.
- `identity`: the cluster id in the names of prepared parts.
- `blocking`: runs the asynchronous course on a blocking connection.
- `cancellation`: lets a commit or a rollback end before its task is cancelled.
"""

from raftcoord.contrib.sql.backlog import Backlog, backlog
from raftcoord.contrib.sql.database import Database
from raftcoord.contrib.sql.fences import async_fence, fence
from raftcoord.contrib.sql.operations.parts import Damaged
from raftcoord.contrib.sql.outbox import async_saga, async_send, saga, send
from raftcoord.contrib.sql.participants import Participant, participant
from raftcoord.contrib.sql.recovery import Part, recover
from raftcoord.contrib.sql.responses import StepResponse
from raftcoord.contrib.sql.run_calls import (
    async_cancel,
    async_signal,
    async_status,
    cancel,
    signal,
    status,
)
from raftcoord.contrib.sql.runs.status import Status
from raftcoord.contrib.sql.steps import Step, async_step, step
from raftcoord.contrib.sql.tables import async_setup, setup, setup_statements
from raftcoord.contrib.sql.transactions import async_transaction, branch, transaction
from raftcoord.contrib.sql.two_phase.failures import TryAgain
from raftcoord.contrib.sql.two_phase.keys import AlreadyCommitted
from raftcoord.contrib.sql.two_phase.stages import Begun
from raftcoord.errors import KeyReused

__all__ = [
    "AlreadyCommitted",
    "Backlog",
    "Begun",
    "Damaged",
    "Database",
    "KeyReused",
    "Part",
    "Participant",
    "Status",
    "Step",
    "StepResponse",
    "TryAgain",
    "async_cancel",
    "async_fence",
    "async_saga",
    "async_send",
    "async_setup",
    "async_signal",
    "async_status",
    "async_step",
    "async_transaction",
    "backlog",
    "branch",
    "cancel",
    "fence",
    "participant",
    "recover",
    "saga",
    "send",
    "setup",
    "setup_statements",
    "signal",
    "status",
    "step",
    "transaction",
]
