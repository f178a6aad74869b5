"""The thread of a client's event loop, and how other threads pass work to it."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.client.errors import Misused
from raftcoord.client.runtime.background import WAKE_AGAIN, Background

TIMEOUT = 10.0


@pytest.fixture
def background() -> Iterator[Background]:
    made = Background()
    yield made
    made.stop()


async def _one() -> int:
    return 1


def test_jobs_of_many_threads_wake_a_busy_loop_once(
    background: Background, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each wake-up is a system call, during which the thread loses the GIL."""
    background.run(_one())
    loop = background._loop
    assert loop is not None
    woken: list[Any] = []
    wake = loop.call_soon_threadsafe

    async def block() -> None:
        blocked.set()
        go_on.wait(TIMEOUT)

    blocked, go_on = threading.Event(), threading.Event()
    busy = background.submit(block())
    assert blocked.wait(TIMEOUT)
    monkeypatch.setattr("raftcoord.client.runtime.background.WAKE_AGAIN", TIMEOUT)
    monkeypatch.setattr(loop, "call_soon_threadsafe", lambda *a: woken.append(a) or wake(*a))
    threads = [threading.Thread(target=background.run, args=(_one(),)) for _ in range(20)]
    for thread in threads:
        thread.start()
    wait_for(lambda: len(background._jobs) >= len(threads), "the jobs to queue", interval=0.001)
    go_on.set()
    for thread in threads:
        thread.join(TIMEOUT)
        assert not thread.is_alive()
    busy.result(TIMEOUT)
    assert len(woken) == 1


def test_the_next_job_repeats_an_interrupted_wake_up(
    background: Background, monkeypatch: pytest.MonkeyPatch
) -> None:
    background.run(_one())
    loop = background._loop
    assert loop is not None

    def interrupted(*_: Any) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(loop, "call_soon_threadsafe", interrupted)
        with pytest.raises(KeyboardInterrupt):
            background.submit(_one())
    time.sleep(2 * WAKE_AGAIN)
    assert background.submit(_one()).result(TIMEOUT) == 1


def test_a_job_that_comes_too_late_for_the_loop_is_refused(
    background: Background, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another thread may close the client after this one has found it open."""
    background.run(_one())
    thread = background._thread
    assert thread is not None
    background.stop()
    thread.join(TIMEOUT)
    monkeypatch.setattr(background, "_closed", False)
    with pytest.raises(Misused, match="closed during the call"):
        background.run(_one())


def test_stop_cancels_tasks_created_during_shutdown(background: Background) -> None:
    """A request that fails with its connection may continue in a new task."""

    async def follow() -> None:
        threads.append(threading.current_thread())
        try:
            await asyncio.sleep(TIMEOUT)
        finally:
            later.append(asyncio.get_running_loop().create_task(asyncio.sleep(TIMEOUT)))

    threads: list[threading.Thread] = []
    later: list[asyncio.Task[None]] = []
    done = background.submit(follow())
    background.run(_one())
    background.stop()
    with pytest.raises(Misused, match="closed during the call"):
        done.result(TIMEOUT)
    threads[0].join(TIMEOUT)
    assert later[0].cancelled()


def test_a_job_is_served_if_its_sender_interrupts_the_loop_before_it_waits(
    background: Background, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Finalizers run in any thread, and so do signal handlers under gevent and eventlet."""
    served = threading.Event()

    async def serve() -> None:
        served.set()

    async def interrupt_the_next_wait() -> None:
        selector = asyncio.get_running_loop()._selector
        select = selector.select

        def interrupted(timeout: float | None) -> Any:
            if timeout is None:
                monkeypatch.undo()
                background.submit(serve())
            return select(timeout)

        monkeypatch.setattr(selector, "select", interrupted)

    background.run(interrupt_the_next_wait())
    assert served.wait(TIMEOUT)


def test_a_signal_handler_is_served_if_it_interrupts_a_wake_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    background = Background()
    served = []

    def interrupted(loop: asyncio.AbstractEventLoop, call: Callable[[], None]) -> None:
        monkeypatch.undo()
        served.append(background.submit(asyncio.sleep(0, "handler")).result(5))
        background._wake(loop, call)

    monkeypatch.setattr(background, "_wake", interrupted)
    try:
        served.append(background.run(asyncio.sleep(0, "program")))
    finally:
        background.stop()
    assert served == ["handler", "program"]
