"""A lock whose holder is certainly gone is released; in doubt, it is kept with a warning."""

from __future__ import annotations

import asyncio
import gc
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest

from raftcoord.client import Client
from raftcoord.client.locks import orphans
from tests.client.harness import Driver, InspectedCluster

KINDS: dict[str, Callable[[Any], Any]] = {
    "lock": lambda client: client.lock("a"),
    "semaphore": lambda client: client.lock("a", limit=3, permits=2),
    "several": lambda client: client.lock("a", "b"),
    "election": lambda client: client.election("a").lead(),
}


@pytest.fixture(autouse=True)
def forget_thread_errors(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep pytest from storing a thread's exception, whose traceback refers to the grant."""
    monkeypatch.setattr(threading, "excepthook", lambda _: None)


def test_a_thread_need_not_be_an_instance_of_the_thread_class(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """gevent and eventlet replace the class after the main thread was created."""
    monkeypatch.setattr(threading, "Thread", type("Thread", (threading.Thread,), {}))
    with cluster.client() as client:
        lock = client.lock("a")
        grant = lock.acquire()
        (hold,) = lock._grants
        assert not hold.has_caller_finished()
        grant.release()
        assert cluster.holders("a") == []


async def run_to_end(driver: Driver, work: Callable[[], Any], *, fails: bool) -> None:
    """Call `work` in a new thread or task, which then returns or raises."""

    def in_thread() -> None:
        _variable = work()
        if fails:
            raise ValueError

    async def in_task() -> None:
        _variable = await work()
        if fails:
            raise ValueError

    if isinstance(driver.client, Client):
        thread = threading.Thread(target=in_thread)
        thread.start()
        thread.join()
    else:
        await asyncio.gather(in_task(), return_exceptions=True)
        await driver.pause()  # the loop keeps the exception until this task yields


async def check_until(driver: Driver, condition: Callable[[], bool]) -> None:
    """Make the client check its holders until the condition is true."""
    await driver.until(lambda: driver.cluster.advance(0) or condition())


@pytest.mark.parametrize("kind", KINDS)
def test_the_lock_of_a_failed_holder_is_released(
    driver: Driver, caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.lock("kept")) as kept:
            await run_to_end(driver, lambda: KINDS[kind](driver.client).acquire(), fails=True)
            await check_until(driver, lambda: "its holder ended with an exception" in caplog.text)
            assert "releasing" in caplog.text
            async with driver.inside(KINDS[kind](driver.client)):
                kept.ensure_held()

    driver.run(scenario)


@pytest.mark.parametrize(
    ("fails", "is_referenced", "warning"),
    [
        (True, True, "ended with an exception, but"),
        (False, False, "nothing refers to its grant"),
        (False, True, "ended more than a ttl ago"),
    ],
)
def test_a_lock_in_doubt_is_kept_with_one_warning(
    driver: Driver,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    fails: bool,
    is_referenced: bool,
    warning: str,
) -> None:
    clock = iter(range(1, 10**9, 10))
    monkeypatch.setattr(orphans, "now", lambda: next(clock))

    async def scenario(driver: Driver) -> None:
        lock = driver.client.lock("a")
        acquire = lock.acquire if is_referenced else lambda: driver.client.lock("a").acquire()
        await run_to_end(driver, acquire, fails=fails)
        await check_until(driver, lambda: warning in caplog.text)
        for _ in range(3):
            driver.cluster.advance(10)
        assert driver.cluster.holders("a")
        assert caplog.text.count("is still renewed") == 1
        if is_referenced:
            assert await driver.call(lock.release())

    driver.run(scenario)


def test_the_lock_is_released_once_the_last_reference_is_gone(
    driver: Driver, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(driver: Driver) -> None:
        locks = [driver.client.lock("a")]
        await run_to_end(driver, locks[0].acquire, fails=True)
        await check_until(driver, lambda: "is still renewed" in caplog.text)
        locks.clear()
        await check_until(driver, lambda: not driver.cluster.holders("a"))

    driver.run(scenario)


@pytest.mark.parametrize("way", ["on_lost", "event"])
def test_a_lock_is_kept_while_the_program_awaits_its_loss(
    driver: Driver, caplog: pytest.LogCaptureFixture, way: str
) -> None:
    events: list[Any] = []

    def acquire() -> Any:
        if way == "on_lost":
            return driver.client.lock("a", on_lost=id).acquire()
        if isinstance(driver.client, Client):
            return events.append(driver.client.lock("a").acquire().lost)
        return keep_event()

    async def keep_event() -> None:
        events.append((await driver.client.lock("a").acquire()).lost)

    async def scenario(driver: Driver) -> None:
        await run_to_end(driver, acquire, fails=True)
        await check_until(driver, lambda: "locks/a" in caplog.text)
        assert "is still renewed" in caplog.text
        if events:
            events.clear()
            await check_until(driver, lambda: not driver.cluster.holders("a"))

    driver.run(scenario)


def test_a_living_holder_needs_no_reference_and_still_learns_of_a_loss(
    driver: Driver, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(driver: Driver) -> None:
        seen: list[Any] = []
        lost = (await driver.call(driver.client.lock("a", on_lost=seen.append).acquire())).lost
        async with driver.inside(driver.client.lock("in-use")):
            await check_until(driver, lambda: "nothing refers to its grant" in caplog.text)
        assert driver.cluster.holders("a")
        assert "in-use" not in caplog.text
        driver.cluster.end_sessions()
        await driver.until(lambda: lost.is_set() and bool(seen))
        assert seen[0].name == "a"

    driver.run(scenario)


def test_a_held_lock_keeps_an_unreferenced_client_open(cluster: InspectedCluster) -> None:
    lost = Client(cluster.address).lock("a", ttl=2).acquire().lost
    gc.collect()
    with cluster.client() as other:
        assert other.lock("a").try_lock() is None
    assert not lost.is_set()
    cluster.end_sessions()


def test_a_failed_job_of_a_pool_loses_its_lock_despite_a_reference_cycle(
    cluster: InspectedCluster,
) -> None:
    def job() -> None:
        cycle: list[Any] = [client.lock("a").acquire()]
        cycle.append(cycle)
        gc.collect()  # it moves the cycle to the oldest generation
        raise ValueError

    with cluster.client() as client, ThreadPoolExecutor(1) as pool:
        assert isinstance(pool.submit(job).exception(), ValueError)
        pool.submit(int).result()
        cluster.advance(0)
        cluster.until(lambda server: not server.machine.locks.get("a").holders)


def test_delay_applies_to_a_failed_holder(driver: Driver, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(driver: Driver) -> None:
        client = driver.client
        await run_to_end(driver, lambda: client.lock("slow", delay=60).acquire(), fails=True)
        await run_to_end(driver, lambda: client.lock("quick", delay=0.01).acquire(), fails=True)
        await check_until(driver, lambda: not driver.cluster.holders("quick"))
        assert "releasing locks/slow" in caplog.text
        assert driver.cluster.holders("slow")

    driver.run(scenario)


def test_a_suspended_generator_is_a_holder(
    cluster: InspectedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    def dependency() -> Iterator[None]:
        client.lock("a").acquire()
        yield

    def fail_after(work: Callable[[], object]) -> None:
        work()
        raise ValueError

    with cluster.client() as client, ThreadPoolExecutor(1) as pool:
        generator = dependency()
        for work in (generator.__next__, lambda: client.lock("b").acquire()):
            with suppress(ValueError):
                pool.submit(fail_after, work).result()
        while cluster.holders("b"):
            cluster.advance(0)
        assert cluster.holders("a")
        assert "locks/a" not in caplog.text


def test_a_generator_that_the_background_thread_closes_releases_its_lock(
    cluster: InspectedCluster,
) -> None:
    """The garbage collector runs in any thread."""

    def dependency() -> Iterator[None]:
        with client.lock("a"):
            yield

    async def close() -> None:
        generator.close()

    with cluster.client() as client:
        generator: Any = dependency()
        next(generator)
        client._core.background.run(close())
        cluster.until(lambda server: not server.machine.locks.get("a").holders)
