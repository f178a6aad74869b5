"""The workflows of DBOS. `python -m bench.orders.theirs SAGA` is the worker of one of them.

DBOS keeps its own tables in the shop's database, as raftcoord's outbox does.
"""

from __future__ import annotations

import os
import signal
import sys
from importlib import import_module
from typing import Any

from sqlalchemy import Connection

from bench.orders import shop
from bench.workers.meter import CONCURRENCY, STEPS
from bench.workers.theirs import NAME, POLLING_INTERVAL


class Queues:
    """The `shop.WebServer` of DBOS."""

    def __init__(self, url: str) -> None:
        dbos = import_module("dbos")
        dbos.run_dbos_database_migrations(url)
        self._client = dbos.DBOSClient(system_database_url=url, application_name=NAME)

    def start(self, db: Connection, saga: str, order: int) -> None:
        options = {"queue_name": saga, "workflow_name": saga, "workflow_id": str(order)}
        self._client.enqueue_in_transaction(db, options, order)

    def signal(self, db: Connection, order: int) -> None:
        self._client.send_in_transaction(db, str(order), order, shop.PAID)

    def close(self) -> None:
        """Close the client's connections."""
        self._client.destroy()


def work(url: str, saga: str) -> None:
    """Execute the workflows of one saga, until a signal ends the process."""
    dbos = import_module("dbos")
    dbos.DBOS(config={"name": NAME, "system_database_url": url, "log_level": "WARNING"})
    source = dbos.SQLAlchemyDatasource.create(url, engine_kwargs={"pool_size": CONCURRENCY})

    def step_of(name: str) -> Any:
        def step(order: int) -> None:
            shop.advance(source.sql_session(), order)

        # The default is SERIALIZABLE, but our steps have the database's own level.
        return source.transaction(name=name, isolation_level="READ COMMITTED")(step)

    *first_steps, last_step = (step_of(name) for name in STEPS)

    def workflow(order: int) -> None:
        for step in first_steps:
            step(order)
        if saga == shop.CHECKOUT:
            dbos.DBOS.recv(shop.PAID, timeout_seconds=shop.TIMEOUT)
        last_step(order)

    dbos.DBOS.workflow(name=saga)(workflow)
    dbos.DBOS.launch()
    # A waiting workflow keeps its place in the queue, so a limit would stop all other checkouts.
    limit = None if saga == shop.CHECKOUT else CONCURRENCY
    dbos.DBOS.register_queue(saga, worker_concurrency=limit, polling_interval_sec=POLLING_INTERVAL)
    signal.pause()


if __name__ == "__main__":
    work(os.environ[shop.VARIABLE], sys.argv[1])
