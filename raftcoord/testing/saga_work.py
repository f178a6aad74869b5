"""One pass of `raftcoord worker` in a test's own process, for the fixture `raftcoord_work`."""

import asyncio
import inspect
import logging
from collections.abc import Coroutine
from typing import Any, Final

import pytest

from raftcoord import arguments
from raftcoord.client import Client, Misused, Saga, extensions
from raftcoord.client.sagas import django_requests
from raftcoord.client.sagas.functions import StepDatabase
from raftcoord.client.sagas.steps import databases_of, needs_async_client
from raftcoord.testing.cluster import MemoryCluster

CONCURRENCY: Final = 1
"""Runs at a time. With more, chance would decide which order gets the last piece, and their
transactions would mix on the one connection of a SQLite database in memory."""
_log: Final = logging.getLogger("raftcoord.sagas")


class SagaWork:
    """The function that the fixture `raftcoord_work` provides.

    Args:
        last_earlier: the highest id of a transaction that an earlier test has begun, or 0.
    """

    def __init__(self, cluster: MemoryCluster, client: Client, *, last_earlier: int) -> None:
        self._cluster = cluster
        self._client = client
        self._last_earlier = last_earlier
        self._returned: list[Coroutine[Any, Any, None]] = []
        # One loop for all calls of a plain test, because a pool's connections belong to a loop.
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)

    def __call__(self, *declared: Saga | StepDatabase, relay: bool = True) -> Any:
        """Relay the outboxes and attempt each run, or in an event loop return that coroutine."""
        if not declared or not all(isinstance(each, Saga | StepDatabase) for each in declared):
            allowed = "one or more Saga or sql.Database objects"
            raise arguments.WrongType(f"pass {allowed}", field="declared", allowed=allowed)
        sagas = list(dict.fromkeys(each for each in declared if isinstance(each, Saga)))
        databases = [each for each in declared if isinstance(each, StepDatabase)]
        if relay:
            databases += _relayable(sagas, has_others=bool(databases))
        databases = list(dict.fromkeys(databases))
        if asyncio._get_running_loop() is not None:
            self._returned.append(self._work_in_loop(sagas, databases))
            return self._returned[-1]
        self._prepare(sagas, databases)
        for saga in sagas:
            if needs_async_client(saga):
                self._runner.run(self._await_runs(saga))
            else:
                self._execute_runs(saga)
        return None

    async def _work_in_loop(self, sagas: list[Saga], databases: list[StepDatabase]) -> None:
        await asyncio.to_thread(self._prepare_in_thread, sagas, databases)
        for saga in sagas:
            if needs_async_client(saga):
                await self._await_runs(saga)
            else:
                await asyncio.to_thread(self._execute_runs, saga)

    def _prepare(self, sagas: list[Saga], databases: list[StepDatabase]) -> None:
        """Forget the runs of earlier tests, and begin those in the outboxes."""
        if self._last_earlier:
            for saga in sagas:
                self._forget_earlier_runs(saga)
        for db in databases:
            db._recover(self._client)

    def _prepare_in_thread(self, sagas: list[Saga], databases: list[StepDatabase]) -> None:
        try:
            self._prepare(sagas, databases)
        finally:
            django_requests.close_connections()  # Django could not drop the test's database

    def _forget_earlier_runs(self, saga: Saga) -> None:
        """End them without an undo or a hook, which would change this test's data."""
        for state in "open", "undoing", "committed":
            query = {"state": state, "prefix": saga._prefix}
            for page in extensions.each_page(self._client, "transactions", **query):
                for run in page:
                    if run["id"] <= self._last_earlier:
                        self._forget(run)

    def _forget(self, run: dict[str, Any]) -> None:
        _log.warning("forgetting %s, which an earlier test has left unfinished", run["key"])
        for action in ("forget",) if run["decision"] else ("rollback", "forget"):
            extensions.request(self._client, "POST", f"/v1/transactions/{run['id']}/{action}", {})

    def _execute_runs(self, saga: Saga) -> None:
        saga.work(self._client, concurrency=CONCURRENCY, once=True)

    async def _await_runs(self, saga: Saga) -> None:
        async with self._cluster.async_client() as client:
            await saga.work(client, concurrency=CONCURRENCY, once=True)

    def close(self) -> None:
        """Close the event loop of a plain test. Fail the test if it has not awaited a call.

        Python only warns of that, and an assertion that nothing was charged would pass.
        """
        self._runner.close()
        state_of = inspect.getcoroutinestate
        unawaited = [each for each in self._returned if state_of(each) == inspect.CORO_CREATED]
        for coroutine in unawaited:
            coroutine.close()
        if unawaited:
            text = "raftcoord_work did nothing: in an event loop, write `await raftcoord_work(...)`"
            pytest.fail(text, pytrace=False)


def _relayable(sagas: list[Saga], *, has_others: bool) -> list[StepDatabase]:
    """Return the sagas' databases. Raises Misused for an unsuitable one without a stand-in."""
    found = []
    for db in [db for saga in sagas for db in databases_of(saga)]:
        try:
            db.check_relay()
        except Misused as error:
            if not has_others:
                remedy = "also pass a sql.Database with another driver for it, or relay=False"
                raise Misused(f"{error.detail}; {remedy}", reason="setup") from None
        else:
            found.append(db)
    return found
