"""The single-request acquire and release, and their fallback to the slow path."""

from __future__ import annotations

import asyncio
import gc
from typing import Any

import pytest

from raftcoord.client import AsyncClient, Client, OutcomeUnknown, WaitCancelled
from raftcoord.client.locks import locker
from raftcoord.client.locks.fast_path import FastAcquire, FastRelease
from raftcoord.client.locks.locker import Locker
from raftcoord.client.runtime.background import Job
from raftcoord.client.sync.jobs import AcquireJob
from raftcoord.client.transport import stream
from tests.client.harness import Driver, InspectedCluster


def test_a_usual_lock_takes_two_requests_and_no_task(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.lock("a")):  # it opens the session

            def slow(*_: Any, **__: Any) -> Any:
                raise AssertionError("the fast path was left")

            monkeypatch.setattr(Locker, "acquire", slow)
            monkeypatch.setattr(Locker, "release", slow)
            async with driver.inside(driver.client.lock("b", ttl=15, wait=1, meta={"job": 7})):
                assert driver.cluster.holders("b")
            assert not driver.cluster.holders("b")
            monkeypatch.undo()

    driver.run(scenario)


def test_a_lock_leaves_no_garbage_for_the_collector(driver: Driver) -> None:
    """Cycles would trigger a collection every few locks, which is slow with a large heap."""

    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.lock("a")):
            gc.freeze()  # clients of earlier tests may become garbage meanwhile
            gc.set_debug(gc.DEBUG_SAVEALL)
            try:
                for _ in range(10):
                    async with driver.inside(driver.client.lock("b", ttl=15, wait=1)):
                        pass
                gc.collect()
                left = [type(each) for each in gc.garbage]
            finally:
                gc.set_debug(0)
                gc.unfreeze()
                gc.garbage.clear()
        assert [each for each in left if each.__module__.startswith("raftcoord.client")] == []

    driver.run(scenario)


def test_cancel_interrupts_a_fast_path_wait(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        wanted = driver.client.lock("a", wait=None)
        async with driver.inside(driver.client.lock("a")):

            async def other() -> None:
                with pytest.raises(WaitCancelled, match="the wait for a was cancelled"):
                    await driver.call(wanted.acquire())

            waiting = driver.spawn(other)
            await driver.until(lambda: driver.cluster.queue("a") == 1)
            assert wanted.cancel()
            await driver.join(waiting)
            assert not wanted.cancel()
        await driver.until(lambda: driver.cluster.queue("a") == 0)
        assert driver.cluster.holders("a") == []

    driver.run(scenario)


@pytest.mark.usefixtures("patient_connecting")
def test_the_fast_path_times_out_and_releases_a_late_grant(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locker, "OPERATION_GRACE", 0.1)
    monkeypatch.setattr(stream, "TICK", 0.05)

    async def scenario(driver: Driver) -> None:
        await driver.call(driver.client.lock("first").acquire())
        driver.cluster.do(lambda server: server.node.hold())
        with pytest.raises(OutcomeUnknown, match="no response in time"):
            await driver.call(driver.client.lock("a", wait=0).acquire())
        applied = driver.cluster.do(lambda server: server.node.applied)
        driver.cluster.do(lambda server: server.node.resume())
        # The delayed request gets the lock, and the sweeper releases it.
        await driver.until(
            lambda: driver.cluster.do(lambda server: server.node.applied) > applied + 1
        )
        await driver.until(lambda: not driver.cluster.holders("a"))

    driver.run(scenario, retry_timeout=0.2)


def test_a_task_cancelled_at_the_grant_releases_the_lock(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with AsyncClient(cluster.address) as client, client.lock("first"):
            register = Locker.register

            def cancelled(self: Locker, held: Any) -> None:
                register(self, held)
                taking.cancel()

            monkeypatch.setattr(Locker, "register", cancelled)
            taking = asyncio.ensure_future(client.lock("a").acquire())
            with pytest.raises(asyncio.CancelledError):
                await taking
            monkeypatch.undo()
            while cluster.holders("a"):
                await asyncio.sleep(0.002)

    asyncio.run(asyncio.wait_for(scenario(), 20))


def test_a_task_that_is_cancelled_releases_first(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with AsyncClient(cluster.address) as client:
            grant = await client.lock("a").acquire()
            send = FastRelease.send

            def cancelled(self: FastRelease) -> bool:
                asyncio.get_running_loop().call_soon(releasing.cancel)
                return send(self)

            monkeypatch.setattr(FastRelease, "send", cancelled)
            releasing = asyncio.ensure_future(grant.release())
            with pytest.raises(asyncio.CancelledError):
                await releasing
            assert not cluster.holders("a")

    asyncio.run(asyncio.wait_for(scenario(), 20))


@pytest.mark.parametrize("moment", ["before", "after"])
def test_a_thread_interrupted_at_the_grant_releases_the_lock(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch, moment: str
) -> None:
    """A signal handler may raise before the thread waits, and after the wait has ended."""
    with Client(cluster.address) as client, client.lock("first"):
        result = Job.result

        def interrupted(self: Job[Any]) -> Any:
            if moment == "after":
                result(self)
            raise KeyboardInterrupt

        with monkeypatch.context() as patch:
            patch.setattr(Job, "result", interrupted)
            with pytest.raises(KeyboardInterrupt):
                client.lock("a").acquire()
        cluster.until(lambda server: not server.machine.locks.get("a").holders)
        with client.lock("a"):  # the thread may take it at once
            pass


def test_cancelling_an_unsent_job_leaves_the_lock_usable(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Client(cluster.address) as client, client.lock("first"):
        send = client._core.background.send

        def interrupted(job: Job[Any]) -> None:
            if isinstance(job, AcquireJob):
                raise KeyboardInterrupt
            send(job)

        with monkeypatch.context() as patch:
            patch.setattr(client._core.background, "send", interrupted)
            with pytest.raises(KeyboardInterrupt):
                client.lock("a").acquire()
        with client.lock("a"):
            pass


def test_a_response_without_a_grant_leaves_the_rest_to_the_slow_path(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a rejection on the fast path, `FastAcquire.finish` completes the acquire."""
    continued: list[object] = []
    finish = FastAcquire.finish
    monkeypatch.setattr(FastAcquire, "finish", lambda self: continued.append(1) or finish(self))

    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.lock("a")):

            async def other() -> None:
                assert await driver.call(driver.client.lock("a").try_lock()) is None

            await driver.join(driver.spawn(other))
        assert continued == [1]

    driver.run(scenario)


def test_a_response_without_fields_ends_the_call_and_not_the_connection(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    dispatch = stream.Stream._dispatch

    def without_fields(
        self: stream.Stream, number: int, status: int, revision: int, value: Any
    ) -> None:
        dispatch(self, number, status, revision, None)

    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.lock("a")):
            with monkeypatch.context() as patch:
                patch.setattr(stream.Stream, "_dispatch", without_fields)
                with pytest.raises(AttributeError):
                    await driver.call(driver.client.lock("b").acquire())
            async with driver.inside(driver.client.lock("c")):
                pass

    driver.run(scenario)
