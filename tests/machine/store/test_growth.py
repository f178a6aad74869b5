"""Large states: bounded memory per lock, and constant work per operation and restore step."""

import gc
import sys
import time
import tracemalloc
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

import pytest

from raftcoord.commands import (
    AcquireLock,
    AnyCommand,
    Envelope,
    Granted,
    OpenSession,
    ReleaseLock,
    bounds,
    encode,
)
from raftcoord.machine import Machine
from raftcoord.machine.store.rows import PER_YIELD
from tests.platforms import require_linux

HOUR = 3_600_000
BYTES = 500
"""Memory allowed per held lock, with a 15-character name and a hundred locks per session."""


class LoadedMachine:
    """Machine filled with sessions and locks."""

    def __init__(self, locks: int, sessions: int) -> None:
        self.machine = Machine()
        self._count = 0
        self._sessions = [self.do(OpenSession(HOUR)).id for _ in range(sessions)]
        for number in range(locks):
            self.acquire(f"orders/{number:08}", number)

    def do(self, command: AnyCommand) -> Any:
        """Apply a command and return its reply."""
        self._count = count = self._count + 1
        envelope = Envelope("n1", 1, count, max(1, count - 50), "team", command)
        return self.machine.apply(count, 1, count // 10, encode(envelope)).reply

    def acquire(self, name: str, number: int) -> Granted:
        """Acquire a lock for one of the sessions."""
        at = number % len(self._sessions)
        reply = self.do(AcquireLock(name, f"worker-{at}", session=self._sessions[at]))
        assert isinstance(reply, Granted)
        return reply

    def cycle(self, number: int) -> None:
        """Acquire and release one more lock."""
        held = self.acquire("one/more", number)
        self.do(ReleaseLock(held.name, held.owner, held.token, held.session))


def calls_in(action: Callable[[], object]) -> int:
    """Count the function calls of an action, including built-ins."""
    calls = 0

    def seen(frame: FrameType, event: str, argument: object) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")

    sys.setprofile(seen)
    try:
        action()
    finally:
        sys.setprofile(None)
    return calls


def test_operation_cost_is_independent_of_state_size() -> None:
    few, many = LoadedMachine(300, 10), LoadedMachine(6_000, 60)

    def cycles(loaded: LoadedMachine) -> int:
        return calls_in(lambda: [loaded.cycle(number) for number in range(200)])

    cycles(few), cycles(many)
    assert cycles(many) <= 1.05 * cycles(few)


def test_a_held_lock_is_small(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "FEED", 0)  # it has a bound of its own
    LoadedMachine(10, 1)
    tracemalloc.start()
    try:
        before = allocated()
        loaded = LoadedMachine(8_000, 80)
        assert allocated() - before < 8_000 * BYTES
        chunks = list(loaded.machine.pack())
        before, copy = allocated(), Machine()
        copy.restore(chunks)
        assert allocated() - before < 8_000 * BYTES
    finally:
        tracemalloc.stop()


def allocated() -> int:
    """Return the allocated bytes."""
    gc.collect()
    return tracemalloc.get_traced_memory()[0]


def test_no_step_of_an_install_grows_with_the_state() -> None:
    loaded = LoadedMachine(20 * PER_YIELD, 20)
    chunks = list(loaded.machine.pack())
    copy = Machine()
    work = copy.prepare(chunks)
    most, prepared = 0, None
    while prepared is None:
        made: list[Machine | None] = []
        most = max(most, calls_in(lambda: made.append(next(work))))  # noqa: B023
        prepared = made[0]
        assert copy.applied == 0, "it stays as it is"
    assert most < 20 * PER_YIELD
    copy.become(prepared)
    assert copy.digest() == loaded.machine.digest()
    assert b"".join(copy.pack()) == b"".join(chunks)
    former = copy.become(Machine())
    assert copy.applied == 0
    assert max(counted(former)) < 3 * PER_YIELD
    assert not len(prepared.locks.table)


def counted(work: Iterator[None]) -> Iterator[int]:
    """Yield the number of calls in each step."""
    left = True

    def advance() -> None:
        nonlocal left
        left = next(work, ...) is None

    while left:
        yield calls_in(advance)


@pytest.mark.slow
def test_a_hundred_thousand_locks_of_a_thousand_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "FEED", 0)

    def cost(loaded: LoadedMachine) -> float:
        started = time.process_time()
        for number in range(2_000):
            loaded.cycle(number)
        return time.process_time() - started

    few, before = LoadedMachine(1_000, 100), resident()
    loaded = LoadedMachine(100_000, 1_000)
    assert resident() - before < 100_000 * BYTES
    # Interleave the runs and take the best, because other processes share the CPU.
    both = [(cost(few), cost(loaded)) for _ in range(20)]
    assert min(many for _, many in both) < 1.3 * min(few for few, _ in both)
    chunks, copy = list(loaded.machine.pack()), Machine()
    copy.restore(chunks)
    assert copy.digest() == loaded.machine.digest()


def resident() -> int:
    """Return the resident memory of this process in bytes."""
    gc.collect()
    require_linux("/proc")
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1]) * 4_096
