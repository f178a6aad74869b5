"""One pass of `raftcoord worker` in a test's own process, for the fixture `raftcoord_work`.

The order is rounds, relay, runs. A run that a round adds to an outbox is then executed in the same
pass, and each key and each run still gets exactly one attempt.

The rounds are not fenced: a database that persists has the higher tokens of earlier tests.
"""

import asyncio
import inspect
import logging
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, NamedTuple

import pytest

from raftcoord.client import Client, Misused, Poller, Saga, extensions
from raftcoord.client.pollers import poller
from raftcoord.client.sagas.functions import StepDatabase
from raftcoord.client.sagas.steps import databases_of, needs_async_client, work_in_test
from raftcoord.client.work import django_requests
from raftcoord.errors import Malformed
from raftcoord.shared import arguments
from raftcoord.testing.cluster import MemoryCluster

CONCURRENCY: Final = 1
"""Runs at a time. With more, chance would decide which order gets the last piece, and their
transactions would mix on the one connection of a SQLite database in memory."""
_log: Final = logging.getLogger("raftcoord.sagas")


class _Job(NamedTuple):
    """A part of a pass. `call` takes a client, and returns a coroutine for an `AsyncClient`."""

    call: Callable[[Any], Any]
    is_async: bool = False


class WorkerPass:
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

    def __call__(self, *declared: Saga | Poller | StepDatabase, relay: bool = True) -> Any:
        """Do one pass, or in an event loop return the coroutine that does it."""
        kinds = Saga, Poller, StepDatabase
        if not declared or not all(isinstance(each, kinds) for each in declared):
            allowed = "one or more Saga, Poller or sql.Database objects"
            raise arguments.WrongType(f"pass {allowed}", field="declared", allowed=allowed)
        jobs = self._jobs(list(dict.fromkeys(declared)), relay=relay)
        if asyncio._get_running_loop() is not None:
            self._returned.append(self._work_in_loop(jobs))
            return self._returned[-1]
        for job in jobs:
            if job.is_async:
                self._runner.run(self._await(job))
            else:
                job.call(self._client)
        return None

    def _jobs(self, declared: list[Saga | Poller | StepDatabase], *, relay: bool) -> list[_Job]:
        sagas = [each for each in declared if isinstance(each, Saga)]
        pollers = [each for each in declared if isinstance(each, Poller)]
        databases = [each for each in declared if isinstance(each, StepDatabase)]
        optional: list[Any] = [db for each in pollers for db in poller.databases_of(each)]
        if relay:
            has_others = bool(databases)
            for db in _relayable(sagas, has_others=has_others):
                # Only a connection shows whether an asynchronous function needs its stand-in.
                (optional if has_others and db._is_async() else databases).append(db)
        jobs = []
        if self._last_earlier:
            jobs += [_Job(partial(self._forget_earlier_runs, saga)) for saga in sagas]
        for each in pollers:
            jobs.append(_Job(partial(poller.poll_unfenced, each), poller.needs_async_client(each)))
        jobs += [self._relay(db, db._recover) for db in dict.fromkeys(databases)]
        if relay:
            others = dict.fromkeys(db for db in optional if db not in databases)
            jobs += [self._relay(db, partial(_recover_if_possible, db)) for db in others]
        for saga in sagas:
            attempt_runs = partial(work_in_test, saga, CONCURRENCY)
            jobs.append(_Job(attempt_runs, needs_async_client(saga)))
        return jobs

    def _relay(self, db: StepDatabase, recover: Callable[..., None]) -> _Job:
        """Return a relay's job. An asynchronous source connects in the loop of its functions."""

        async def beside_loop(_: object) -> None:
            await asyncio.to_thread(recover, self._client, asyncio.get_running_loop())

        return _Job(beside_loop, is_async=True) if db._is_async() else _Job(recover)

    async def _work_in_loop(self, jobs: list[_Job]) -> None:
        for job in jobs:
            if job.is_async:
                await self._await(job)
            else:
                await asyncio.to_thread(self._call_in_thread, job)

    async def _await(self, job: _Job) -> None:
        async with self._cluster.async_client() as client:
            await job.call(client)

    def _call_in_thread(self, job: _Job) -> None:
        try:
            job.call(self._client)
        finally:
            django_requests.close_connections()  # Django could not drop the test's database

    def _forget_earlier_runs(self, saga: Saga, client: Client) -> None:
        """End them without an undo or a hook, which would change this test's data."""
        for state in "open", "undoing", "committed":
            query = {"state": state, "prefix": saga._prefix}
            for page in extensions.each_page(client, "transactions", **query):
                for run in page:
                    if run["id"] <= self._last_earlier:
                        self._forget(run)

    def _forget(self, run: dict[str, Any]) -> None:
        _log.warning("forgetting %s, which an earlier test has left unfinished", run["key"])
        for action in ("forget",) if run["decision"] else ("rollback", "forget"):
            extensions.request(self._client, "POST", f"/v1/transactions/{run['id']}/{action}", {})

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


def _recover_if_possible(
    db: StepDatabase, client: Client, loop: asyncio.AbstractEventLoop | None = None
) -> None:
    """Relay a database unless it is unsuitable: it has a stand-in, or may have no outbox."""
    try:
        db.check_relay()
        db._recover(client, loop)
    except (Misused, Malformed) as error:
        # Not for other causes, such as the open transaction of Django's fixture `db`, whose data
        # the rounds have not seen.
        is_unsuitable = error.fields.get("reason") in ("setup", "durability")
        if not (is_unsuitable or error.fields.get("field") == "databases"):
            raise
        _log.info("%s is not relayed: %s", db, error)
