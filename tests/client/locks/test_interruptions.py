"""An exception from a signal handler leaves no lock held, wherever in the client it arrives."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import raftcoord
from raftcoord.client import Client
from tests.client.harness import AsyncDriver, Driver, InspectedCluster, SyncDriver

# An exception can arrive between the creation of a coroutine and its start.
pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
PACKAGE = str(Path(raftcoord.__file__).parent)


class TimeLimit(Exception):
    """Like Celery's SoftTimeLimitExceeded."""


class Injector:
    """Raises TimeLimit at one event of the client's code, if `caller` has called that code.

    Args:
        number: how many events to let pass.
        events: kinds of events, as in `sys.settrace` and `sys.setprofile`.
    """

    def __init__(self, number: int, events: set[str], caller: Callable[..., Any]) -> None:
        self.place: str | None = None
        self._left = number
        self._events = events
        self._caller = caller.__code__

    def __call__(self, frame: FrameType, event: str, argument: object) -> Injector | None:
        if not frame.f_code.co_filename.startswith(PACKAGE):
            return None
        if event == "c_return" and getattr(argument, "__name__", None) == "__enter__":
            return self  # CPython handles no signal there (python/cpython#148874)
        frame.f_trace_opcodes = "opcode" in self._events
        if event in self._events and self._is_inside_caller(frame):
            self._left -= 1
            if self._left == -1:
                self.place = f"{frame.f_code.co_qualname}:{frame.f_lineno} ({event})"
                raise TimeLimit
        return self

    def _is_inside_caller(self, frame: FrameType | None) -> bool:
        while frame is not None and frame.f_code is not self._caller:
            frame = frame.f_back
        return frame is not None

    @contextmanager
    def installed(self) -> Iterator[None]:
        install, before = sys.settrace, sys.gettrace()
        if "c_return" in self._events:
            install, before = sys.setprofile, sys.getprofile()
        sys._getframe().f_trace_opcodes = True  # Python 3.12 needs it before `settrace`
        install(self)
        try:
            with suppress(TimeLimit):
                yield
        finally:
            install(before)


async def block(lock: Any) -> None:
    with lock:
        pass


async def async_block(lock: Any) -> None:
    async with lock:
        pass


async def interrupt_everywhere(
    driver: Driver, events: set[str], use: Any, new_lock: Callable[[str], Any]
) -> None:
    """Interrupt `use` once at each event, and check that all locks become free and stay usable."""
    await use(new_lock("first"))
    locks = {}  # references keep a lock only in doubt
    for number in itertools.count():
        lock, injector = new_lock(f"l{number}"), Injector(number, events, use)
        with injector.installed():
            await use(lock)
        if injector.place is None:
            break
        locks[f"l{number}", injector.place] = lock
        if number % 2:  # the next job of a worker may come before the next check
            await use(lock)
    assert number > 10

    def held() -> list[tuple[str, str]]:
        driver.cluster.advance(0)
        locked = driver.cluster.do(lambda server: set(server.machine.locks.table.rows))
        return [(name, place) for name, place in locks if name in locked]

    with suppress(AssertionError):
        await driver.until(lambda: not held())
    assert held() == []
    assert not any(lock.owned() for lock in locks.values())


SIGNAL_POINTS = {"call", "c_return"}
"""Events at which CPython runs signal handlers."""


@pytest.mark.parametrize(
    "events",
    [SIGNAL_POINTS, *(pytest.param({kind}, marks=pytest.mark.slow) for kind in ("line", "opcode"))],
    ids=["signal points", "lines", "instructions"],
)
def test_an_interrupted_block_leaves_no_lock(cluster: InspectedCluster, events: set[str]) -> None:
    async def scenario(driver: Driver) -> None:
        await interrupt_everywhere(driver, events, block, driver.client.lock)

    SyncDriver(cluster).run(scenario)


@pytest.mark.parametrize(
    "others", [(), pytest.param(("other",), marks=pytest.mark.slow)], ids=["one lock", "several"]
)
def test_an_interrupted_async_block_leaves_no_lock(
    cluster: InspectedCluster, others: tuple[str, ...]
) -> None:
    async def scenario(driver: Driver) -> None:
        def new_lock(name: str) -> Any:
            return driver.client.lock(name, *(f"{name}/{other}" for other in others))

        await interrupt_everywhere(driver, SIGNAL_POINTS, async_block, new_lock)

    AsyncDriver(cluster).run(scenario)


def test_an_interrupted_acquire_or_release_leaves_no_lock(cluster: InspectedCluster) -> None:
    async def use(lock: Any) -> None:
        grant = lock.acquire()
        try:
            grant.release()
        except TimeLimit as error:
            trace = error.__traceback__
            assert trace is not None
            assert trace.tb_next is not None
            if trace.tb_next.tb_lineno == grant.release.__code__.co_firstlineno:
                grant.release()  # the exception arrived before the first statement
            raise

    async def scenario(driver: Driver) -> None:
        await interrupt_everywhere(driver, SIGNAL_POINTS, use, driver.client.lock)

    SyncDriver(cluster).run(scenario)


def test_an_interrupted_decorator_leaves_no_lock(cluster: InspectedCluster) -> None:
    async def use(lock: Any) -> None:
        decorated(lock._label())

    async def scenario(driver: Driver) -> None:
        nonlocal decorated
        decorated = driver.client.synchronized("{name}")(lambda name: None)
        await interrupt_everywhere(driver, {"call"}, use, driver.client.lock)

    decorated: Any = None
    SyncDriver(cluster).run(scenario)


def test_an_interrupted_block_of_a_grant_leaves_no_lock(cluster: InspectedCluster) -> None:
    async def use(lock: Any) -> None:
        with lock.acquire():
            pass

    async def scenario(driver: Driver) -> None:
        await interrupt_everywhere(driver, {"c_return"}, use, driver.client.lock)

    SyncDriver(cluster).run(scenario)


def test_an_interrupted_inner_block_keeps_the_outer_hold(
    cluster: InspectedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    with cluster.client() as client:
        lock = client.lock("a", reentrant=True)

        def inner() -> None:
            with lock:
                pass

        with lock as outer:
            for number in itertools.count():
                injector = Injector(number, {"call"}, inner)
                with injector.installed():
                    inner()
                if injector.place is None:
                    break
            cluster.advance(0)
            assert outer.extend()
        cluster.until(lambda server: not server.machine.locks.get("a").holders)
    assert "an exception interrupted its acquire or its release" in caplog.text


@pytest.mark.timeout(30)  # a client with a loop but no thread hangs
def test_an_interrupted_first_use_leaves_the_client_usable(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(_: object) -> None:
        monkeypatch.undo()
        raise TimeLimit

    with Client(cluster.address) as client:
        monkeypatch.setattr("threading.Thread.start", interrupted)
        with pytest.raises(TimeLimit):
            client.lock("a").acquire()
        assert client.lock("a").acquire().release()
