"""Violations of the lock model that no mutation reaches."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from raftcoord.commands import (
    AcquireLock,
    AcquireLocks,
    AllGranted,
    AllReleased,
    CloseSession,
    ForceRelease,
    ForceReleased,
    Granted,
    KeepAlive,
    OpenSession,
    Queued,
    Refreshed,
    RefreshLock,
    Released,
    ReleaseLock,
    ReleaseLocks,
)
from raftcoord.errors import Deadlock, LockHeld, NotHolder, WaitCancelled
from raftcoord.machine.events import Event, LockGranted, LockReleased, RequestId, WaitEnded
from tests.chaos.judges.harness import Log, Step, cases, check_script

HOLD = AcquireLock("x", "a", ttl=1_000)
"""Acquires x with token 1, if it comes first."""
REENTER = replace(HOLD, reentrant=True)
RELEASE, REFRESH = ReleaseLock("x", "a", 1), RefreshLock("x", "a", 1)
WAIT = AcquireLock("x", "b", ttl=1_000, wait=500)
BOTH = AcquireLocks(("x", "y"), "b", ttl=1_000, wait=500)
SESSION, IN_SESSION = OpenSession(5_000), AcquireLock("x", "a", 1)


def granted(token: int, owner: str, *seqs: int, session: int | None = None) -> Event:
    """Return a grant of x to the requests with these numbers."""
    requests = tuple(RequestId("n1", 1, seq) for seq in seqs)
    reply = Granted("x", token, owner, session, 1_000)
    return Event("lock.granted", "x", LockGranted(requests, reply))


def released(reason: str, token: int = 1) -> Event:
    return Event("lock.released", "x", LockReleased(token, None, "a", reason))


def cancelled(seq: int) -> Event:
    error = WaitCancelled("cancelled")
    return Event("lock.wait-ended", "x", WaitEnded((RequestId("n1", 1, seq),), error))


ONE_HOLDER = {
    "grant without a request": ([Step(SESSION, events=[granted(1, "a", 1)])], "without a request"),
    "grant to an ended session": (
        [Step(IN_SESSION, events=[granted(1, "a", 1, session=1)])],
        "session is gone",
    ),
    "grant with another limit": (
        [replace(HOLD, limit=2), Step(replace(WAIT, limit=3), events=[granted(2, "b", 2)])],
        "permit limit",
    ),
    "grant to one of two joined requests": (
        [HOLD, WAIT, WAIT, Step(RELEASE, events=[released("released"), granted(2, "b", 2)])],
        "joined",
    ),
    "grant of one of several locks": ([Step(BOTH, AllGranted({"x": 1}, "b", None, 1))], "own"),
    "grants without a reply to the waiter": (
        [HOLD, BOTH, Step(RELEASE, drop="lock.all-granted")],
        "without a request",
    ),
    "reply with the grant of another identity": (
        [HOLD, Step(REENTER, Granted("x", 1, "a", None, 1, 2), caller="eve")],
        "own grants",
    ),
    "reentry that was not requested": (
        [HOLD, Step(HOLD, Granted("x", 1, "a", None, 1, 2))],
        "did not happen",
    ),
    "reentry counts twice": ([HOLD, Step(REENTER, Granted("x", 1, "a", None, 1, 3))], "1 to 3"),
    "release does not count": ([HOLD, REENTER, Step(RELEASE, Released("x", 1, 2))], "2 to 2"),
    "release leaves the grant": ([HOLD, Step(RELEASE, events=[])], "still held"),
    "release counts an ended grant": ([HOLD, Step(RELEASE, Released("x", 1, 1))], "has ended"),
    "release of another token": ([HOLD, Step(RELEASE, Released("x", 2), events=[])], "not match"),
    "release of other locks": (
        [HOLD, Step(ReleaseLocks({"x": 1}, "a"), AllReleased({"y": 1}))],
        "does not match",
    ),
    "release of an unknown token": ([Step(RELEASE, events=[released("released")])], "not held"),
    "forced release leaves a lock delay": (
        [
            replace(HOLD, delay=900),
            Step(None, after=1_000),
            Step(ForceRelease("x"), ForceReleased("x", (), False)),
        ],
        "leaves token 1",
    ),
    "free lock is refused": ([Step(HOLD, LockHeld("held"), events=[])], "is free"),
    "free lock is awaited": ([Step(WAIT, Queued("x", 1, 500), events=[])], "is free"),
    "holder waits for itself": ([HOLD, Step(HOLD, Queued("x", 1, 500))], "its own grant"),
    "false deadlock": (
        [HOLD, Step(WAIT, Deadlock("cycle", cycle=[{"session": None, "owner": "c", "name": "x"}]))],
        "deadlock",
    ),
    "wait ends that never began": ([Step(None, events=[cancelled(1)])], "did not wait"),
    "ended session holds a lock": (
        [SESSION, IN_SESSION, Step(CloseSession(1), drop="lock.released")],
        "gone holds",
    ),
}

LEASES = {
    "valid holder is rejected": ([HOLD, Step(REFRESH, NotHolder("no"))], "is valid"),
    "another identity refreshes": (
        [HOLD, Step(REFRESH, Refreshed("x", 1, 1_000), caller="eve")],
        "not valid",
    ),
    "release for the wrong reason": (
        [HOLD, Step(RELEASE, events=[released("forced")])],
        "without a request",
    ),
    "forced release of another token": (
        [HOLD, Step(ForceRelease("x", 2), events=[released("forced")])],
        "without a request",
    ),
    "grant ends with an open session": (
        [SESSION, IN_SESSION, Step(None, events=[released("session-gone")])],
        "session is open",
    ),
    "grant without a lease expires": (
        [SESSION, IN_SESSION, Step(None, events=[released("expired")])],
        "no deadline",
    ),
    "wait ends without a cause": ([HOLD, WAIT, Step(None, events=[cancelled(2)])], "a cause"),
    "grant after the wait": (
        [HOLD, WAIT, Step(None, events=[released("expired"), granted(2, "b", 2)], after=1_000)],
        "wait expired",
    ),
}


@cases(ONE_HOLDER)
def test_wrong_holder_is_a_violation(case: Any) -> None:
    check_script(case[0], "one holder", case[1])


@cases(LEASES)
def test_wrong_lease_is_a_violation(case: Any) -> None:
    check_script(case[0], "leases", case[1])


def test_skipped_token_is_a_violation() -> None:
    check_script([Step(HOLD, events=[granted(2, "a", 1)])], "tokens", "after 0")


def test_waiter_that_is_not_served_after_a_lock_delay_is_a_violation() -> None:
    script = [replace(HOLD, delay=100), replace(WAIT, wait=5_000), Step(None, after=1_000)]
    check_script([*script, Step(None, events=[], after=100)], "one holder", "unserved")


def test_grant_precedes_the_keepalive_in_its_entry() -> None:
    log = Log()
    log.play(SESSION, HOLD, AcquireLock("x", "b", 1, wait=4_000))
    log.play(Step(KeepAlive((1,)), after=2_000))
    assert log.machine.locks.check("x", 2) is not None


def test_session_may_get_a_grant_in_the_entry_that_closes_it() -> None:
    log = Log()
    log.play(SESSION, HOLD, AcquireLock("x", "b", 1, wait=4_000))
    log.play(Step(CloseSession(1), after=2_000), HOLD)
    assert log.machine.locks.check("x", 3) is not None, "the session had token 2"


def test_release_with_an_earlier_timestamp_frees_the_lock() -> None:
    log = Log()
    log.play(HOLD, WAIT, Step(RELEASE, after=50), Step(ReleaseLock("x", "b", 2), after=-40))
    assert log.machine.locks.table.get("x") is None
