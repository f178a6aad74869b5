"""The model's operations on a real row."""

from __future__ import annotations

import json
from collections.abc import Container
from contextlib import nullcontext
from itertools import product
from typing import Any

import pytest

from raftcoord.client import Saga
from raftcoord.client.sagas.rows import OtherRun, RowState, Run, Wait
from raftcoord.contrib import sql
from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.runs import table
from raftcoord.contrib.sql.runs.rules import Row
from raftcoord.errors import StateError
from raftcoord.shared.coroutines import complete
from tests.contrib.sql.databases import execute
from tests.contrib.sql.runs.model import OF_APPLICATION, SIGNALS, STEPS, WAIT

KEY = "steps/checkout/42"
RUN = Run(KEY, "first", {})
TIMEOUT = 1_000
LEVELS = "read committed", "repeatable read"


def each_level(deferred: Container[tuple[str, str]] = ()) -> pytest.MarkDecorator:
    """Run a test with each `database` and `level`. The deferred pairs are `before_release`."""
    pairs = [*product(("postgres", "mariadb"), LEVELS), ("sqlite", "")]
    mark = pytest.mark.before_release
    cases = [pytest.param(*pair, marks=mark if pair in deferred else ()) for pair in pairs]
    return pytest.mark.parametrize(("database", "level"), cases, indirect=["database"])


class Died(BaseException):
    """Ends a process at once."""


def checkout(db: sql.Database | None = None) -> Saga:
    """Return a saga with the wait `paid`, for the calls that need no worker."""
    saga = Saga("checkout", db=db or sql.Database(print))
    saga.wait_for("paid", timeout=TIMEOUT)
    return saga


def call(connection: Any, saga: Saga, key: str, operation: str) -> str:
    """Commit an operation of the application, and return its answer."""
    try:
        try:
            if operation in SIGNALS:
                sql.signal(connection, saga, key, "paid", SIGNALS[operation])
            elif operation == "cancel":
                sql.cancel(connection, saga, key)
            else:
                sql.saga(connection, saga, key=key, meta={"operation": operation})
            answer = "ok"
        except StateError as error:  # the transaction must be usable, and have no changes
            answer = type(error).__name__
        connection.commit()
    finally:
        connection.rollback()
    return answer


def answer_of(state: RowState | None) -> Any:
    """Return a worker's answer in the model's form."""
    if state is None:
        return "ok"
    assert state.is_aborted == (state.reason is not None)
    return state.signals, state.reason, state.waits_for is not None


def status_of(connection: Any, saga: Saga, key: str) -> tuple[Any, ...]:
    """Return a status in the model's form."""
    found = sql.status(connection, saga, key)
    assert found is not None
    signals = {name: value for name, value in found.results.items() if name == "paid"}
    return found.state, found.step, found.reason, signals, found.ended is not None


class Party:
    """One connection, as the application, a worker or a relay of the run `KEY`."""

    def __init__(self, connection: Any, *, is_optional: bool = False) -> None:
        self.connection = connection
        db = sql.Database(lambda: nullcontext(connection))
        self.rows = db._run_rows(in_loop=False)
        self._saga = checkout(db)
        self._wait = Wait(TIMEOUT, optional=is_optional)
        self._driver = databases.blocking(connection)

    def do(self, operation: str) -> Any:
        """Commit an operation, and return its answer."""
        if operation in OF_APPLICATION:
            return call(self.connection, self._saga, "42", operation)
        if operation == "lose":
            self.execute(f"update {self._driver.runs_table} set lost = 1")
            return "ok"
        try:
            return answer_of(complete(self._as_worker(operation)))
        except OtherRun:
            return "OtherRun"

    async def _as_worker(self, operation: str) -> RowState | None:
        if operation == "end":
            await self.rows.record_end(RUN)
            return None
        if operation == "other run":
            return await self.rows.record_decision(RUN._replace(uid="second"), "abort", "rollback")
        if operation == "commit":
            return await self.rows.record_decision(RUN, "commit", None)
        if operation == "abort":
            return await self.rows.record_decision(RUN, "abort", "rollback")
        is_over = operation == "expire"
        place = WAIT if is_over else STEPS.index(operation.removeprefix("enter "))
        wait = self._wait if place == WAIT else None
        return await self.rows.enter(RUN, STEPS[place], place=place, wait=wait, is_over=is_over)

    def execute(self, statement: str) -> list[tuple[Any, ...]]:
        """Commit a statement, and return its rows."""
        rows = execute(self.connection, statement)
        self.connection.commit()
        return rows

    def status(self) -> tuple[Any, ...]:
        return status_of(self.connection, self._saga, KEY)

    def row(self) -> Row:
        found, _ = complete(table.lock(self._driver, KEY))
        self.connection.commit()
        return found

    def restore(self, row: Row) -> None:
        """Put the run back into an earlier state."""
        complete(table.update(self._driver, self.row(), row))
        self.connection.commit()

    def take_outbox(self) -> list[Any]:
        """Empty the outbox. Return the further arguments of each wake, or else the kind."""
        is_postgres = self._driver.runs_table == "raftcoord.runs"
        outbox = "raftcoord.queue" if is_postgres else "raftcoord_outbox"
        query = f"select kind, arguments{'::text' if is_postgres else ''} from {outbox} order by at"
        rows = complete(self._driver.run(query))
        self.execute(f"delete from {outbox}")
        taken = [json.loads(request) if kind == "wake" else kind for kind, request in rows]
        for wake in (each for each in taken if isinstance(each, dict)):
            assert (wake.pop("key"), wake.pop("uid")) == RUN[:2]
        return taken
