"""The single-request acquire and release, and their fallback to the slow path."""

from __future__ import annotations

import asyncio
import gc
from typing import Any

import pytest

from raftcoord.client import AsyncClient, Client, OutcomeUnknown, WaitCancelled
from raftcoord.client.locks import locker as locking
from raftcoord.client.locks.fast_path import FastAcquire, FastRelease
from raftcoord.client.locks.locker import Locker
from raftcoord.client.runtime.background import Job
from raftcoord.client.sync.jobs import AcquireJob
from raftcoord.client.transport import stream
from tests.client.harness import Face, Site


def test_a_usual_lock_takes_two_requests_and_no_task(
    face: Face, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(face: Face) -> None:
        async with face.inside(face.client.lock("a")):  # it opens the session

            def slow(*_: Any, **__: Any) -> Any:
                raise AssertionError("the fast path was left")

            monkeypatch.setattr(Locker, "acquire", slow)
            monkeypatch.setattr(Locker, "release", slow)
            async with face.inside(face.client.lock("b", ttl=15, wait=1, meta={"job": 7})):
                assert face.site.holders("b")
            assert not face.site.holders("b")
            monkeypatch.undo()

    face.tell(story)


def test_a_lock_leaves_no_garbage_for_the_collector(face: Face) -> None:
    """Cycles would trigger a collection every few locks, which is slow with a large heap."""

    async def story(face: Face) -> None:
        async with face.inside(face.client.lock("a")):
            gc.freeze()  # clients of earlier tests may become garbage meanwhile
            gc.set_debug(gc.DEBUG_SAVEALL)
            try:
                for _ in range(10):
                    async with face.inside(face.client.lock("b", ttl=15, wait=1)):
                        pass
                gc.collect()
                left = [type(each) for each in gc.garbage]
            finally:
                gc.set_debug(0)
                gc.unfreeze()
                gc.garbage.clear()
        assert [each for each in left if each.__module__.startswith("raftcoord.client")] == []

    face.tell(story)


def test_a_wait_for_one_lock_is_called_off(face: Face) -> None:
    async def story(face: Face) -> None:
        wanted = face.client.lock("a", wait=None)
        async with face.inside(face.client.lock("a")):

            async def other() -> None:
                with pytest.raises(WaitCancelled, match="the wait for a was called off"):
                    await face.do(wanted.acquire())

            waiting = face.beside(other)
            await face.until(lambda: face.site.queue("a") == 1)
            assert wanted.cancel()
            await face.joined(waiting)
            assert not wanted.cancel()
        await face.until(lambda: face.site.queue("a") == 0)
        assert face.site.holders("a") == []

    face.tell(story)


def test_a_node_that_never_responds_is_waited_for_as_long_as_any_acquire(
    face: Face, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locking, "GRACE", 0.1)
    monkeypatch.setattr(stream, "TICK", 0.05)

    async def story(face: Face) -> None:
        await face.do(face.client.lock("first").acquire())
        face.site.do(lambda house: house.node.hold())
        with pytest.raises(OutcomeUnknown, match="nobody could say in time"):
            await face.do(face.client.lock("a", wait=0).acquire())
        applied = face.site.do(lambda house: house.node.applied)
        face.site.do(lambda house: house.node.let_go())
        # The delayed request gets the lock, and the sweeper releases it.
        await face.until(lambda: face.site.do(lambda house: house.node.applied) > applied + 1)
        await face.until(lambda: not face.site.holders("a"))

    face.tell(story, patience=0.2)


def test_a_task_that_is_cancelled_as_it_gets_the_lock_gives_it_back(
    here: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story() -> None:
        async with AsyncClient(here.address) as client, client.lock("first"):
            enter = Locker.enter

            def cancelled(self: Locker, held: Any) -> None:
                enter(self, held)
                taking.cancel()

            monkeypatch.setattr(Locker, "enter", cancelled)
            taking = asyncio.ensure_future(client.lock("a").acquire())
            with pytest.raises(asyncio.CancelledError):
                await taking
            monkeypatch.undo()
            while here.holders("a"):
                await asyncio.sleep(0.002)

    asyncio.run(asyncio.wait_for(story(), 20))


def test_a_task_that_is_cancelled_releases_first(
    here: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story() -> None:
        async with AsyncClient(here.address) as client:
            grant = await client.lock("a").acquire()
            send = FastRelease.send

            def cancelled(self: FastRelease) -> bool:
                asyncio.get_running_loop().call_soon(releasing.cancel)
                return send(self)

            monkeypatch.setattr(FastRelease, "send", cancelled)
            releasing = asyncio.ensure_future(grant.release())
            with pytest.raises(asyncio.CancelledError):
                await releasing
            assert not here.holders("a")

    asyncio.run(asyncio.wait_for(story(), 20))


@pytest.mark.parametrize("moment", ["before", "behind"])
def test_a_thread_that_is_interrupted_as_it_gets_the_lock_gives_it_back(
    here: Site, monkeypatch: pytest.MonkeyPatch, moment: str
) -> None:
    """A signal handler may raise before the thread waits, and after the wait has ended."""
    with Client(here.address) as client, client.lock("first"):
        result = Job.result

        def interrupted(self: Job[Any]) -> Any:
            if moment == "behind":
                result(self)
            raise KeyboardInterrupt

        with monkeypatch.context() as patch:
            patch.setattr(Job, "result", interrupted)
            with pytest.raises(KeyboardInterrupt):
                client.lock("a").acquire()
        here.until(lambda house: not house.machine.locks.get("a").holders)
        with client.lock("a"):  # the thread may take it at once
            pass


def test_a_job_that_was_never_sent_has_nothing_to_give_back(
    here: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Client(here.address) as client, client.lock("first"):
        send = client._core.background._send

        def interrupted(job: Job[Any]) -> None:
            if isinstance(job, AcquireJob):
                raise KeyboardInterrupt
            send(job)

        with monkeypatch.context() as patch:
            patch.setattr(client._core.background, "_send", interrupted)
            with pytest.raises(KeyboardInterrupt):
                client.lock("a").acquire()
        with client.lock("a"):
            pass


def test_a_response_without_a_grant_leaves_the_rest_to_the_slow_path(
    face: Face, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a rejection on the fast path, `FastAcquire.finish` completes the acquire."""
    continued: list[object] = []
    finish = FastAcquire.finish
    monkeypatch.setattr(FastAcquire, "finish", lambda self: continued.append(1) or finish(self))

    async def story(face: Face) -> None:
        async with face.inside(face.client.lock("a")):

            async def other() -> None:
                assert await face.do(face.client.lock("a").try_lock()) is None

            await face.joined(face.beside(other))
        assert continued == [1]

    face.tell(story)


def test_a_response_without_fields_ends_the_call_and_not_the_connection(
    face: Face, monkeypatch: pytest.MonkeyPatch
) -> None:
    take = stream.Stream._take

    def taken(self: stream.Stream, number: int, status: int, revision: int, value: Any) -> None:
        take(self, number, status, revision, None)

    async def story(face: Face) -> None:
        async with face.inside(face.client.lock("a")):
            with monkeypatch.context() as patch:
                patch.setattr(stream.Stream, "_take", taken)
                with pytest.raises(AttributeError):
                    await face.do(face.client.lock("b").acquire())
            async with face.inside(face.client.lock("c")):
                pass

    face.tell(story)
