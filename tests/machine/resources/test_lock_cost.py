"""The cost of a lock operation does not grow with past names or with the queue."""

from __future__ import annotations

import gc
import sys
from typing import Any
from unittest.mock import patch

import pytest

from raftcoord.commands import (
    AcquireLock,
    AcquireLocks,
    AnyCommand,
    CloseSession,
    Envelope,
    ForceRelease,
    Granted,
    OpenSession,
    Queued,
    RaiseLevel,
    ReleaseLock,
    bounds,
    encode,
)
from raftcoord.errors import Deadlock, LimitReached, LockHeld
from raftcoord.machine import Machine
from raftcoord.machine.locks.grants import Grant
from raftcoord.machine.locks.queue import Waiter
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store import deadlines, feed
from tests.machine.helpers import tables_of

HOUR = 3_600_000


class Caller:
    """Sender of one command per entry."""

    def __init__(self) -> None:
        self.machine = Machine()
        self._count = 0

    def do(self, command: AnyCommand) -> Any:
        """Apply a command and return its reply."""
        self._count = count = self._count + 1
        envelope = Envelope("n1", 1, count, max(1, count - 50), "", command)
        return self.machine.apply(count, 1, 0, encode(envelope)).reply

    def take_and_release(self, names: list[str]) -> None:
        """Acquire all the locks, then release them."""
        replies = [self.do(AcquireLock(name, "w", ttl=HOUR)) for name in names]
        for reply in replies:
            assert isinstance(reply, Granted)
            self.do(ReleaseLock(reply.name, "w", reply.token))


def changes_of_a_grant(waiting: int, monkeypatch: pytest.MonkeyPatch) -> int:
    """Count the changes made by a release that passes the lock to the first of `waiting`."""
    caller = Caller()
    held = caller.do(AcquireLock("a", "w", ttl=HOUR))
    for number in range(waiting):
        caller.do(AcquireLock("a", f"w{number}", ttl=HOUR, wait=HOUR))
    store, seen = caller.machine._store, 0

    def counted(method: Any) -> Any:
        def call(*arguments: Any) -> Any:
            nonlocal seen
            seen += 1
            return method(*arguments)

        return call

    for name in ("put", "delete", "set", "unset"):
        monkeypatch.setattr(store, name, counted(getattr(store, name)))
    caller.do(ReleaseLock("a", "w", held.token))
    assert caller.machine.locks.get("a").holders[0].owner == "w0"
    return seen


def test_grant_cost_is_independent_of_queue_length(monkeypatch: pytest.MonkeyPatch) -> None:
    assert changes_of_a_grant(3_000, monkeypatch) == changes_of_a_grant(3, monkeypatch)


def test_rejection_cost_is_independent_of_closed_grants(monkeypatch: pytest.MonkeyPatch) -> None:
    caller, seen, most = Caller(), 0, 2_000

    def take(owner: str) -> Any:
        return caller.do(AcquireLock("a", owner, ttl=HOUR, limit=most, hold_at_least=HOUR))

    for number in range(most - 1):
        caller.do(ReleaseLock("a", f"w{number}", take(f"w{number}").token))
    last = take("last")
    live = caller.machine.locks.grants.live

    def counted(token: int, grant: Grant | None = None) -> Grant | None:
        nonlocal seen
        seen += 1
        return live(token, grant)

    monkeypatch.setattr(caller.machine.locks.grants, "live", counted)
    refused = take("late")
    assert isinstance(refused, LockHeld)
    assert [holder["owner"] for holder in refused.fields["holders"]] == ["last"]
    caller.do(ReleaseLock("a", "last", last.token))
    refused = take("late")
    assert isinstance(refused, LockHeld)
    assert refused.fields["reason"] == "delayed"
    assert seen < 500


def test_grants_after_a_session_ends_are_spread_over_entries() -> None:
    caller = Caller()
    session = caller.do(OpenSession(HOUR)).id
    names = [f"a{number}" for number in range(40)]
    for name in names:
        caller.do(AcquireLock(name, "w", session=session))
        for number in range(50):
            caller.do(AcquireLock(name, f"w{number}", ttl=HOUR, wait=HOUR, mode="shared"))
    copy = Machine()
    copy.restore(caller.machine.pack())
    before = copy.applied + 1
    caller.do(CloseSession(session))
    machine = caller.machine
    held = [len(machine.locks.get(name).holders) for name in names]
    assert all(held)
    assert sum(held) < 1_000
    close = encode(Envelope("n1", 1, before, before - 50, "", CloseSession(session)))
    copy.apply(before, 1, 0, close)
    assert copy.digest() == machine.digest()
    for index in range(before + 1, before + 20):
        machine.apply(index, 1, 0, b"")
    assert [len(machine.locks.get(name).holders) for name in names] == [50] * 40


def test_a_semaphore_is_released_by_force_at_once() -> None:
    caller = Caller()
    caller.do(RaiseLevel(2))
    session = caller.do(OpenSession(HOUR)).id
    for number in range(1_000):
        caller.do(AcquireLock("a", f"w{number}", session, limit=1_000))
    sessions = caller.machine.sessions
    with patch.object(Sessions, "revoke", autospec=True, side_effect=Sessions.revoke) as revoke:
        tokens = caller.do(ForceRelease("a")).tokens
    assert len(sessions.revoked_from(session) or ()) == len(tokens) == 1_000
    assert revoke.call_count == 1, "each call copies the session's whole list"


def test_deadlock_search_scans_shared_waiters_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    caller, seen = Caller(), 0
    caller.do(AcquireLock("a", "w", ttl=HOUR))
    caller.do(AcquireLock("b", "late", ttl=HOUR))
    for number in range(500):
        caller.do(AcquireLock("a", f"w{number}", ttl=HOUR, wait=HOUR, mode="shared"))
    queues = caller.machine.locks.queues
    lives = queues.is_live

    def counted(waiter: Waiter) -> bool:
        nonlocal seen
        seen += 1
        return lives(waiter)

    monkeypatch.setattr(queues, "is_live", counted)
    assert isinstance(caller.do(AcquireLock("a", "late", ttl=HOUR, wait=HOUR)), Queued)
    assert 500 <= seen < 2_000


def test_deadlock_error_truncates_a_long_cycle() -> None:
    caller = Caller()
    for number in range(500):
        caller.do(AcquireLock(f"a{number}", f"w{number}", ttl=HOUR))
    for number in range(499):
        caller.do(AcquireLock(f"a{number + 1}", f"w{number}", ttl=HOUR, wait=HOUR))
    refused = caller.do(AcquireLock("a0", "w499", ttl=HOUR, wait=HOUR))
    assert isinstance(refused, Deadlock)
    assert len(refused.fields["cycle"]) == 64
    assert "and 436 others" in refused.detail


def test_a_search_for_deadlocks_ends() -> None:
    # Each shared waiter overtakes the multi-lock waiter, so each has different blockers.
    caller = Caller()
    caller.do(AcquireLock("a", "w", ttl=HOUR))
    for number in range(400):
        caller.do(AcquireLock("b", f"w{number}", ttl=HOUR, mode="shared"))
    caller.do(AcquireLocks(("a", "b"), "both", ttl=HOUR, wait=HOUR))
    for number in range(400):
        caller.do(AcquireLock("a", f"w{number}", ttl=HOUR, wait=HOUR, mode="shared"))
    caller.do(AcquireLock("c", "late", ttl=HOUR))
    refused = caller.do(AcquireLock("a", "late", ttl=HOUR, wait=HOUR))
    assert isinstance(refused, LimitReached)


@pytest.mark.slow
def test_released_names_leave_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    # Smaller buffers fill sooner, and vary too little to hide a leak.
    monkeypatch.setattr(bounds, "FEED", bounds.FEED // 20)
    monkeypatch.setattr(feed, "DROPPED_AT_ONCE", feed.DROPPED_AT_ONCE // 20)
    monkeypatch.setattr(deadlines, "SLACK", deadlines.SLACK // 20)
    caller, names, batch = Caller(), 50_000, 50
    for group in range(60):  # enough to fill the change feed
        caller.take_and_release([f"first/{group}/{number}" for number in range(batch)])
    gc.collect()
    size, blocks = len(b"".join(caller.machine.pack())), sys.getallocatedblocks()
    for group in range(names // batch):
        caller.take_and_release([f"orders/{group}/{number}" for number in range(batch)])
    gc.collect()
    assert len(b"".join(caller.machine.pack())) < size * 1.1
    assert sys.getallocatedblocks() < blocks + names / 100
    assert all(sys.getsizeof(table.rows) < names for table in tables_of(caller.machine))
