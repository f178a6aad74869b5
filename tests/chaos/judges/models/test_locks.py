"""The lock and ring models accept the real state machine and reject tampered results."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from raftcoord.commands import (
    AcquireLock,
    CancelAcquire,
    CloseSession,
    DeleteRing,
    Granted,
    JoinRing,
    LeaveRing,
    OpenSession,
    PutRing,
    RefreshLock,
    ReleaseLock,
    RingChanged,
    SessionOpened,
    SimpleLock,
    SimpleUnlock,
)
from raftcoord.errors import LockHeld, NotHolder
from raftcoord.machine.events import Event, LockGranted, LockReleased, RequestId
from raftcoord.machine.machine import Applied
from tests.chaos.judges.harness import Log, expect_violation, with_events, with_reply, with_result


def token(applied: Applied) -> int:
    assert isinstance(applied.reply, Granted)
    return applied.reply.token


def session(log: Log, ttl: int = 10_000) -> int:
    """Open a session and return its id."""
    reply = log.apply(OpenSession(ttl)).reply
    assert isinstance(reply, SessionOpened)
    return reply.id


def acquire(name: str, owner: str, *, ttl: int | None = 1_000, wait: int = 0) -> AcquireLock:
    """Return an acquire command without a session."""
    return AcquireLock(name, owner, None, ttl, wait)


@pytest.fixture
def log() -> Log:
    return Log()


@pytest.fixture
def held(log: Log) -> int:
    """Let a acquire x while b and c wait. Return a's token."""
    held = token(log.apply(acquire("x", "a")))
    log.apply(acquire("x", "b", wait=60_000))
    log.apply(acquire("x", "c", wait=60_000))
    return held


def granted(event: Event, **changed: object) -> Event:
    """Return the grant event with these reply fields replaced."""
    data = event.data
    return Event(event.kind, event.key, LockGranted(data.requests, replace(data.reply, **changed)))


# Valid behaviour.


def test_lock_lifecycle_is_valid(log: Log, held: int) -> None:
    log.apply(RefreshLock("x", "a", held))
    log.apply(RefreshLock("x", "b", held))
    log.apply(ReleaseLock("x", "a", held))
    log.apply(acquire("x", "d"))
    log.idle(1_500)
    log.apply(acquire("x", "c", wait=10_000))
    log.apply(acquire("x", "e", wait=500))
    log.apply(acquire("x", "f", wait=60_000))
    log.apply(CancelAcquire("x", "f", "n1", 1, log.seq))
    log.apply(CancelAcquire("x", "c", "n1", 1, 3))
    log.idle(700)
    log.apply(acquire("y", "a"))
    log.apply(SimpleLock("s", 500, "secret"))
    log.apply(SimpleLock("s", 500, "secret"))
    log.apply(SimpleUnlock("s", "secret"))
    log.apply(SimpleLock("s", 500, "secret"))
    log.apply(acquire("s", "b"), after=501)


def test_session_locks_and_waits_are_valid(log: Log) -> None:
    first, second = session(log, 3_000), session(log)
    log.apply(AcquireLock("x", "a", first))
    log.apply(AcquireLock("x", "b", second, 400, 5_000))
    log.apply(AcquireLock("y", "b", second, 400))
    log.apply(AcquireLock("y", "a", first, None, 90_000))
    log.apply(JoinRing("r", "m", session=first))
    log.apply(JoinRing("r", "k", session=second))
    log.idle(3_500)
    log.apply(AcquireLock("z", "c", second))
    log.apply(CloseSession(second))
    log.apply(LeaveRing("r", "m"))


def test_expired_waiter_rejoins_at_the_tail(log: Log, held: int) -> None:
    log.apply(acquire("x", "e", wait=100))
    log.apply(acquire("x", "e", wait=60_000), after=100)
    log.apply(acquire("x", "f", wait=60_000))
    for owner in ("a", "b", "c", "e"):
        lock = log.machine.locks.table.get("x")
        assert lock is not None
        log.apply(ReleaseLock("x", owner, lock.token))


# Violations.


def test_token_is_reused(log: Log, held: int) -> None:
    with expect_violation("tokens", f"with token {held} after {held}"):
        log.apply(
            acquire("y", "a"),
            tamper=lambda it: with_events(it, granted(it.events[0], token=held)),
        )


def test_two_hold_a_lock(log: Log) -> None:
    log.apply(acquire("x", "a", ttl=60_000))
    with expect_violation("one holder", r"grants x to b \(token 9\), a holds it"):
        log.apply(
            acquire("x", "b"),
            tamper=lambda it: with_events(
                it,
                Event("lock.granted", "x", LockGranted((), Granted("x", 9, "b", None, 1_000))),
            ),
        )


def test_second_of_a_queue_is_granted(log: Log, held: int) -> None:
    def second(applied: Applied) -> Applied:
        released, first = applied.events
        request = replace(first.data.requests[0], seq=3)
        data = LockGranted((request,), replace(first.data.reply, owner="c"))
        return with_events(applied, released, Event("lock.granted", "x", data))

    with expect_violation("one holder", "to c, which is not the head"):
        log.apply(ReleaseLock("x", "a", held), tamper=second)


def test_client_overtakes_the_queue(log: Log, held: int) -> None:
    def passed(applied: Applied) -> Applied:
        gone = Event("lock.released", "x", LockReleased(held, None, "a", "expired"))
        mine = RequestId("n1", 1, 99)
        reply = Granted("x", 50, "z", None, 1_000)
        grant = Event("lock.granted", "x", LockGranted((mine,), reply))
        return with_result(applied, reply, gone, grant)

    log.time += 998
    with expect_violation("one holder", "ahead of its queue"):
        log.apply(acquire("x", "z"), seq=99, tamper=passed)


def test_unrequested_grant(log: Log) -> None:
    reply = Granted("x", 50, "z", None, 1_000)
    event = Event("lock.granted", "x", LockGranted((), reply))
    with expect_violation("one holder", "to z without a request"):
        log.apply(acquire("y", "a"), tamper=lambda it: with_events(it, *it.events, event))


def test_grant_reply_without_an_event(log: Log) -> None:
    with expect_violation("one holder", "a grant that did not happen"):
        log.apply(acquire("x", "a"), tamper=with_events)


def test_release_of_an_unknown_token(log: Log, held: int) -> None:
    event = Event("lock.released", "x", LockReleased(held + 7, None, "a", "released"))
    with expect_violation("one holder", "which does not hold it"):
        log.apply(acquire("y", "a"), tamper=lambda it: with_events(it, event))


def test_unrequested_release(log: Log, held: int) -> None:
    event = Event("lock.released", "x", LockReleased(held, None, "a", "released"))
    with expect_violation("leases", r"\(released\) without a request"):
        log.apply(acquire("y", "a"), tamper=lambda it: with_events(it, event))


def test_lease_that_ends_too_early(log: Log, held: int) -> None:
    event = Event("lock.released", "x", LockReleased(held, None, "a", "expired"))
    with expect_violation("leases", "97 ms too early"):
        log.apply(acquire("y", "a"), after=900 + 1, tamper=lambda it: with_events(it, event))


def test_lease_that_goes_on_after_its_end(log: Log) -> None:
    log.apply(acquire("x", "a"))
    with expect_violation("leases", "grant 1 ends at 1001 ms but survives"):
        log.apply(OpenSession(5_000), after=1_000, tamper=lambda it: with_events(it, it.events[-1]))


def test_lease_shorter_than_asked_for(log: Log) -> None:
    with expect_violation("leases", "for 999 ms; expected 1000 ms"):
        log.apply(
            acquire("x", "a"),
            tamper=lambda it: with_events(it, granted(it.events[0], expires_in=999)),
        )


def test_valid_holder_is_rejected(log: Log, held: int) -> None:
    with expect_violation("leases", f"token {held} is valid"):
        log.apply(
            RefreshLock("x", "a", held),
            tamper=lambda it: with_reply(it, NotHolder("no", name="x", token=held)),
        )


def test_free_lock_is_refused(log: Log) -> None:
    with expect_violation("one holder", "refuses x as held; it is free"):
        log.apply(acquire("x", "a"), tamper=lambda it: with_result(it, LockHeld("no", name="x")))


def test_wait_that_ends_too_early(log: Log, held: int) -> None:
    log.apply(acquire("x", "e", wait=700))
    sequence = log.machine.locks.table.rows["x"].tail
    log.machine._deadlines.arm(("wait", sequence), log.time + 100)
    waiter = log.machine.locks.queues.waiters.rows[sequence]
    early = tuple(replace(asked, ends=log.time + 100) for asked in waiter.asked)
    log.machine.locks.queues.waiters.rows[sequence] = waiter.with_requests(early)
    with expect_violation("leases", "ms too early"):
        log.apply(acquire("y", "a"), after=200)


def test_machine_tables_differ_from_the_model(log: Log) -> None:
    def lost(applied: Applied) -> Applied:
        del log.machine.locks.table.rows["x"]
        return applied

    with expect_violation("one holder", r"the machine has x at \(taken, waiting\) \(0, 0\)"):
        log.apply(acquire("x", "a"), tamper=lost)


def only(kind: str) -> Callable[[Applied], Applied]:
    """Return a `tamper` function that keeps only the events of this kind."""
    return lambda it: with_events(it, *[event for event in it.events if event.kind == kind])


def test_session_that_is_gone_holds_a_lock(log: Log) -> None:
    number = session(log)
    log.apply(AcquireLock("x", "a", number))
    with expect_violation("one holder", f"session {number} is gone and holds x"):
        log.apply(CloseSession(number), tamper=only("session.ended"))


def test_session_that_is_gone_waits_for_a_lock(log: Log, held: int) -> None:
    number = session(log)
    log.apply(AcquireLock("x", "d", number, None, 60_000))
    with expect_violation("one holder", "a session that is gone waits for x"):
        log.apply(CloseSession(number), tamper=only("session.ended"))


def test_member_stays_on_its_ring_without_its_session(log: Log) -> None:
    number = session(log)
    log.apply(JoinRing("r", "m", session=number))

    def stays(applied: Applied) -> Applied:
        log.machine.rings.members.rows["r", "m"] = member
        return applied

    member = log.machine.rings.members.rows["r", "m"]
    with expect_violation("one holder", "m is on ring r; its session is gone"):
        log.apply(CloseSession(number), tamper=stays)


def test_ring_version_is_skipped(log: Log) -> None:
    log.apply(PutRing("r", 64))
    with expect_violation("one holder", "makes version 3 of ring r directly after version 1"):
        log.apply(
            PutRing("r", 32),
            tamper=lambda it: with_events(it, Event("ring.changed", "r", 3)),
        )


def test_reply_has_the_wrong_ring_version(log: Log) -> None:
    log.apply(PutRing("r", 64))
    with expect_violation("one holder", "answers version 7 of ring r; it is 1"):
        log.apply(PutRing("r", 64), tamper=lambda it: with_reply(it, RingChanged("r", 7, False)))


def test_recreated_ring_continues_its_versions(log: Log) -> None:
    log.apply(PutRing("r", 64))
    log.apply(JoinRing("r", "m"))
    log.apply(DeleteRing("r"))
    log.apply(JoinRing("r", "m"))
    log.apply(LeaveRing("r", "m"))
