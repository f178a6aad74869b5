"""One pass of `raftcoord worker` in a test's own process, for the fixture `raftcoord_work`."""

import asyncio
from typing import Any

from raftcoord import arguments
from raftcoord.client import Client, Misused, Saga
from raftcoord.client.sagas import django_requests
from raftcoord.client.sagas.functions import StepDatabase
from raftcoord.client.sagas.steps import databases_of, needs_async_client
from raftcoord.testing.cluster import MemoryCluster


class SagaWork:
    """The function that the fixture `raftcoord_work` provides."""

    def __init__(self, cluster: MemoryCluster, client: Client) -> None:
        self._cluster = cluster
        self._client = client
        # One loop for all calls of a plain test, because a pool's connections belong to a loop.
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)

    def __call__(self, *declared: Saga | StepDatabase, relay: bool = True) -> Any:
        """Relay the outboxes and attempt each run, or in an event loop return that coroutine."""
        if not declared or not all(isinstance(each, Saga | StepDatabase) for each in declared):
            allowed = "one or more Saga or sql.Database objects"
            raise arguments.WrongType(f"pass {allowed}", field="declared", allowed=allowed)
        sagas = [each for each in declared if isinstance(each, Saga)]
        databases = [each for each in declared if isinstance(each, StepDatabase)]
        if relay:
            databases += _relayable(sagas, has_others=bool(databases))
        databases = list(dict.fromkeys(databases))
        if asyncio._get_running_loop() is not None:
            return self._work_in_loop(sagas, databases)
        for db in databases:
            db._recover(self._client)
        for saga in sagas:
            if needs_async_client(saga):
                self._runner.run(self._await_runs(saga))
            else:
                saga.work(self._client, once=True)
        return None

    async def _work_in_loop(self, sagas: list[Saga], databases: list[StepDatabase]) -> None:
        for db in databases:
            await asyncio.to_thread(self._recover_in_thread, db)
        for saga in sagas:
            if needs_async_client(saga):
                await self._await_runs(saga)
            else:
                await asyncio.to_thread(saga.work, self._client, once=True)

    def _recover_in_thread(self, db: StepDatabase) -> None:
        try:
            db._recover(self._client)
        finally:
            django_requests.close_connections()  # Django could not drop the test's database

    async def _await_runs(self, saga: Saga) -> None:
        async with self._cluster.async_client() as client:
            await saga.work(client, once=True)

    def close(self) -> None:
        """Close the event loop, if a plain test has needed one."""
        self._runner.close()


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
