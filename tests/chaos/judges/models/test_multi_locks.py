"""The lock model on multi-lock acquires."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from raftcoord.commands import (
    AcquireLock,
    AcquireLocks,
    AdvanceClock,
    AllGranted,
    CancelAcquire,
    CancelWait,
    ForceRelease,
    Granted,
    ReleaseLock,
    ReleaseLocks,
)
from raftcoord.errors import Deadlock
from raftcoord.machine.events import AllLocksGranted, Event
from raftcoord.machine.machine import Applied
from tests.chaos.judges.harness import Log, expect_violation, with_events, with_reply

LONG = 60_000


@pytest.fixture
def log() -> Log:
    return Log()


def acquire(log: Log, name: str, owner: str, wait: int = 0, mode: str = "exclusive") -> int:
    """Acquire one lock. Return the token, or 0 if the request waits."""
    reply = log.apply(AcquireLock(name, owner, None, LONG, wait, mode=mode)).reply  # type: ignore[arg-type]
    return reply.token if isinstance(reply, Granted) else 0


def both(owner: str, wait: int = 0, mode: str = "exclusive") -> AcquireLocks:
    """Return a command that acquires x and y."""
    return AcquireLocks(("x", "y"), owner, None, LONG, wait, mode=mode)  # type: ignore[arg-type]


def without(kind: str, key: str) -> Callable[[Applied], Applied]:
    """Return a `tamper` function that drops this event."""
    return lambda it: with_events(it, *[e for e in it.events if (e.kind, e.key) != (kind, key)])


def test_multi_lock_lifecycle_is_valid(log: Log) -> None:
    first = log.apply(both("a")).reply
    assert isinstance(first, AllGranted)
    log.apply(both("b", LONG))
    log.apply(both("b", LONG))
    log.apply(both("c", 500))
    log.apply(both("d", LONG))
    log.apply(CancelWait("x", "d"))
    acquire(log, "y", "e", LONG)
    log.idle(600)
    second = log.apply(ReleaseLocks(first.tokens, "a")).events[-1].data.reply
    assert isinstance(second, AllGranted)
    log.apply(ForceRelease("x"))
    log.apply(ReleaseLock("y", "b", second.tokens["y"]))
    log.apply(both("f"))
    log.apply(both("f", LONG))
    log.apply(CancelAcquire("x", "f", "n1", 1, log.seq, others=("y",)))


def test_holder_overtakes_a_multi_lock_waiter(log: Log) -> None:
    x = acquire(log, "x", "a", mode="shared")
    log.apply(both("b", LONG))
    assert acquire(log, "y", "a", mode="shared")
    assert acquire(log, "y", "c", LONG) == 0
    log.apply(ReleaseLock("x", "a", x))


def test_multi_lock_grant_overtakes_an_expired_waiter(log: Log) -> None:
    log.apply(AcquireLock("x", "a", None, 300))
    acquire(log, "y", "b", mode="shared")
    log.apply(AcquireLock("y", "c", None, LONG, 300))
    log.apply(both("d", LONG, "shared"))
    over = log.apply(AdvanceClock(log.term), after=300, seq=0, gateway="")
    kinds = [event.kind for event in over.events]
    assert kinds.index("lock.all-granted") < kinds.index("lock.wait-ended")


def test_deadlock_cycle_is_verified(log: Log) -> None:
    acquire(log, "x", "a")
    acquire(log, "y", "b")
    acquire(log, "y", "a", LONG)
    refused = log.apply(AcquireLock("x", "b", None, LONG, LONG)).reply
    assert isinstance(refused, Deadlock)
    acquire(log, "z", "c")
    waits = [
        {"session": None, "owner": "b", "name": "x"},
        {"session": None, "owner": "c", "name": "z"},
    ]
    with expect_violation("one holder", "for a false deadlock: c neither has nor awaits x"):
        log.apply(
            AcquireLock("x", "b", None, LONG, LONG),
            tamper=lambda it: with_reply(it, Deadlock("no", cycle=waits)),
        )


def test_partial_grant(log: Log) -> None:
    with expect_violation("one holder", "gives a several locks, and y is not granted"):
        log.apply(both("a"), tamper=without("lock.granted", "y"))


def test_partial_grant_to_a_waiter(log: Log) -> None:
    held = acquire(log, "x", "a")
    log.apply(both("b", LONG))
    with expect_violation(
        "one holder", "answers b with x, y, which is not the set of granted locks"
    ):
        log.apply(ReleaseLock("x", "a", held), tamper=without("lock.granted", "y"))


def test_multi_lock_waiter_gets_no_reply(log: Log) -> None:
    held = acquire(log, "x", "a")
    log.apply(both("b", LONG))
    with expect_violation("one holder", "gives b x, y alone"):
        log.apply(ReleaseLock("x", "a", held), tamper=without("lock.all-granted", "x"))


def test_reply_has_the_token_of_another_lock(log: Log) -> None:
    def strange(applied: Applied) -> Applied:
        assert isinstance(applied.reply, AllGranted)
        return with_reply(applied, replace(applied.reply, tokens={"x": 1, "y": 1}))

    with expect_violation("one holder", "and y is not granted with token 1"):
        log.apply(both("a"), tamper=strange)


def test_multi_lock_grant_overtakes_a_waiter(log: Log) -> None:
    held = acquire(log, "x", "a")
    acquire(log, "x", "b", LONG)
    log.apply(both("c", LONG))
    with expect_violation("one holder", "grants x to c, which is not the head of its queue"):
        log.apply(ReleaseLock("x", "a", held), tamper=lambda it: _to_all(log, it))


def _to_all(log: Log, applied: Applied) -> Applied:
    """Rewrite the events so that c is granted both locks."""
    released, granted = applied.events
    reply = granted.data.reply
    x = replace(reply, owner="c")
    y = replace(x, name="y", token=reply.token + 1)
    request = replace(granted.data.requests[0], seq=log.seq - 1)
    answer = AllGranted({"x": x.token, "y": y.token}, "c", None, x.expires_in)
    return with_events(
        applied,
        released,
        Event("lock.granted", "x", replace(granted.data, requests=(), reply=x)),
        Event("lock.granted", "y", replace(granted.data, requests=(), reply=y)),
        Event("lock.all-granted", "x", AllLocksGranted((request,), answer)),
    )
