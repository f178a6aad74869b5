"""Applying entries: undecodable input, expiry, rollback and limits."""

import sys
from typing import Any

import msgspec
import pytest

from raftcoord.commands import (
    AcquireLock,
    AcquireLocks,
    BeginTransaction,
    CommitTransaction,
    Envelope,
    Granted,
    JoinRing,
    KeepAlive,
    KeptAlive,
    LockBounds,
    OpenSession,
    Queued,
    ReleaseLock,
    ReleaseLocks,
    RollbackTransaction,
    SimpleLock,
    SimplePrepare,
    VoteTransaction,
    bounds,
    encode,
)
from raftcoord.errors import (
    CannotApply,
    InternalError,
    LimitReached,
    Overloaded,
    RaftcoordError,
    SessionGone,
    TransactionDecided,
)
from raftcoord.machine import Machine, execution
from raftcoord.machine.store.feed import Feed
from tests.machine.helpers import Driver, check_indexes, packed
from tests.memory import kept_entries


@pytest.mark.parametrize(
    "payload",
    [
        b"\1",
        b"\1\xc1",
        b"\1\x81",
        b"\1" + msgspec.msgpack.encode({"gateway": "n1"}),
        encode(Envelope("n1", 1, 1, 1, "", OpenSession(5_000), v=2)),
        encode(Envelope("n1", 1, 1, 1, "", OpenSession(5_000))).replace(b"open", b"opem"),
        encode(Envelope("n1", 1, 1, 1, "", OpenSession(5_000))).replace(b"ttl", b"tto"),
        encode(Envelope("n1", 1, 1, 1, "", OpenSession(5_000))) + b"\0",
        b"\1" + b"\x91" * 5_000,
    ],
    ids=["empty", "no msgpack", "cut", "no command", "version", "tag", "field", "tail", "deep"],
)
def test_undecodable_entry_changes_nothing(payload: bytes) -> None:
    driver = Driver()
    driver.do(AcquireLock("a", "w", ttl=1_000))
    before = packed(driver.machine)
    driver.time = 5_000
    with pytest.raises(CannotApply):
        driver.apply(payload)
    assert packed(driver.machine) == before


def test_an_entry_is_applied_once() -> None:
    driver = Driver()
    driver.tick()
    with pytest.raises(CannotApply):
        driver.machine.apply(1, 1, 0, b"")


def test_at_most_256_expiries_an_entry_and_the_rest_counts_as_gone() -> None:
    driver = Driver()
    sessions = [driver.do(OpenSession(2_000)).id for _ in range(600)]
    for number in sessions:
        driver.do(AcquireLock(f"lock/{number}", "w", number))
    last = sessions[-1]
    driver.do(BeginTransaction(("p",), 60_000, session=last))
    driver.do(BeginTransaction(("p",), 2_000))
    driver.do(VoteTransaction(2, {"p": "commit"}))
    driver.do(AcquireLock(f"lock/{sessions[-2]}", "next", ttl=60_000, wait=60_000))
    driver.do(AcquireLock(f"lock/{sessions[-3]}", "w", last, wait=60_000))
    driver.time = 2_000
    ended = [kind for kind, _, _ in driver.tick().events].count("session.ended")
    assert ended == 256
    machine = driver.machine
    assert machine.next_deadline() == 2_000
    # Sessions that are not collected yet already count as ended.
    assert len(machine.sessions.table) == 344
    assert machine.sessions.live(last) is None
    assert machine.sessions.page() == []
    assert machine.locks.get(f"lock/{last}").holders == ()
    assert machine.transactions.get(1).reason == "session-gone"
    assert machine.transactions.get(2).reason == "timeout"


def test_multi_lock_requeues_while_its_expired_wait_is_collected() -> None:
    driver, names = Driver(), tuple(f"a{number:02}" for number in range(64))
    held = {name: driver.do(AcquireLock(name, "holder", ttl=60_000)).token for name in names}
    driver.do(AcquireLock("a00", "before", ttl=60_000, wait=5_000))
    for number in range(4):  # 256 expiries leave one of the last request's 64 waiters
        driver.do(AcquireLocks(names, f"w{number}", ttl=60_000, wait=5_000))
    driver.time = 5_000
    again = driver.do(AcquireLocks(names[::-1], "w3", ttl=60_000, wait=50_000))
    assert isinstance(again, Queued)
    driver.tick()
    driver.do(ReleaseLocks(held, "holder"))
    driver.tick()
    assert {driver.machine.locks.get(name).holders[0].owner for name in names} == {"w3"}


def test_expired_resources_are_unusable_before_collection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(execution, "EXPIRIES_PER_ENTRY", 0)
    driver = Driver()
    machine = driver.machine
    for _ in range(3):
        driver.do(OpenSession(2_000))
    driver.do(AcquireLock("a", "w", 1))
    driver.do(AcquireLock("b", "w", ttl=2_000))
    driver.do(AcquireLock("b", "first", 2, wait=60_000))
    driver.do(AcquireLock("b", "second", ttl=9_000, wait=2_000))
    driver.do(BeginTransaction(("p",), 60_000, session=1))
    driver.do(BeginTransaction(("p",), 2_000))
    driver.do(VoteTransaction(2, {"p": "commit"}))
    driver.do(SimpleLock("s", 2_000, "v"))
    driver.do(SimplePrepare("s", 2_000, "v"))
    driver.time = 2_000
    driver.tick()
    assert isinstance(driver.do(ReleaseLock("a", "w", 1, 1)), SessionGone)
    assert driver.do(KeepAlive((1,))) == KeptAlive((None,), (1,))
    assert isinstance(driver.do(VoteTransaction(1, {"p": "commit"})), TransactionDecided)
    assert isinstance(driver.do(CommitTransaction(2)), TransactionDecided)
    assert driver.do(RollbackTransaction(2)).reason == "timeout"
    # Expired holders and waiters do not block the locks.
    assert isinstance(driver.do(AcquireLock("a", "x", ttl=5_000)), Granted)
    assert isinstance(driver.do(AcquireLock("b", "x", ttl=5_000)), Granted)
    assert isinstance(driver.do(SimpleLock("s", 2_000, "v")), Granted)
    assert driver.do(SimplePrepare("s", 2_000, "w")).state == "prepared"
    # A holder that queues again after its timeout goes to the end.
    assert isinstance(driver.do(AcquireLock("b", "third", ttl=5_000, wait=1_000)), Queued)
    driver.time = 3_000
    assert isinstance(driver.do(AcquireLock("b", "fourth", ttl=5_000, wait=1_000)), Queued)
    assert isinstance(driver.do(AcquireLock("b", "third", ttl=5_000, wait=1_000)), Queued)
    driver.do(ReleaseLock("b", "x", machine.locks.get("b").holders[0].token))
    assert machine.locks.get("b").holders[0].owner == "fourth"
    monkeypatch.undo()
    driver.tick()
    check_indexes(machine)
    assert not machine.alarms


def test_the_head_gets_its_turn_though_the_holder_was_not_collected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(execution, "EXPIRIES_PER_ENTRY", 0)
    driver = Driver()
    driver.do(OpenSession(2_000))
    driver.do(AcquireLock("a", "w", 1))
    driver.do(AcquireLock("a", "first", ttl=9_000, wait=60_000))
    driver.time = 2_000
    refused = driver.do(AcquireLock("a", "second", ttl=9_000))
    assert refused.fields["reason"] == "queued"
    assert isinstance(driver.do(AcquireLock("a", "second", ttl=9_000, wait=60_000)), Queued)
    view = driver.machine.locks.get("a")
    assert view.holders[0].owner == "first"
    assert view.queue == 1


def test_a_heavy_expiry_leaves_the_rest_for_the_next_entry() -> None:
    driver = Driver()
    for _ in range(5):
        number = driver.do(OpenSession(2_000)).id
        for lock in range(1_000):
            driver.do(AcquireLock(f"{number}/{lock}", "w", number))
    driver.time = 2_000
    driver.tick()
    assert 0 < len(driver.machine.sessions.table) < 5
    driver.tick()
    driver.tick()
    assert len(driver.machine.sessions.table) == 0
    assert len(driver.machine.locks.table) == 0


def test_a_refusal_after_a_change_is_a_bug(monkeypatch: pytest.MonkeyPatch) -> None:
    driver = Driver()
    machine = driver.machine
    before = packed(machine)

    def late(command: Any, envelope: Any) -> Any:
        machine.sessions.open(command, envelope)
        raise LimitReached("too late", field="x", limit=0)

    monkeypatch.setitem(machine._handlers, OpenSession, late)
    reply = driver.do(OpenSession(2_000))
    assert isinstance(reply, InternalError)
    assert reply.fields == {"index": 1}
    assert machine.alarms[0].error == "LateRefusalError"
    assert len(machine.sessions.table) == 0
    assert before != packed(machine)


def test_a_bug_in_keeping_the_answer_undoes_the_command(monkeypatch: pytest.MonkeyPatch) -> None:
    driver = Driver()
    machine = driver.machine
    remember = machine.dedup.remember

    def broken(*arguments: Any) -> None:
        remember(*arguments)
        raise ZeroDivisionError

    monkeypatch.setattr(machine.dedup, "remember", broken)
    assert isinstance(driver.do(OpenSession(2_000)), InternalError)
    assert len(machine.sessions.table) == 0
    monkeypatch.undo()
    assert not isinstance(driver.do(OpenSession(2_000)), RaftcoordError)


def test_no_more_than_a_hundred_alarms_stay(monkeypatch: pytest.MonkeyPatch) -> None:
    driver = Driver()

    def broken(command: Any, envelope: Any) -> Any:
        raise KeyError("x")

    monkeypatch.setitem(driver.machine._handlers, OpenSession, broken)
    for _ in range(130):
        driver.do(OpenSession(2_000))
    assert [alarm.index for alarm in driver.machine.alarms] == list(range(31, 131))


def test_the_queue_of_a_lock_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LockBounds, "QUEUE", 5)
    monkeypatch.setattr(LockBounds, "JOINED_REQUESTS", 3)
    driver = Driver()
    driver.do(AcquireLock("a", "w", ttl=60_000))
    for number in range(5):
        assert isinstance(driver.do(AcquireLock("a", f"q{number}", ttl=1, wait=9_000)), Queued)
    full = driver.do(AcquireLock("a", "more", ttl=1, wait=9_000))
    assert isinstance(full, LimitReached)
    assert full.fields == {"field": "queue", "limit": 5, "reason": "queue", "name": "a"}
    # A limited number of requests may join an existing wait.
    assert isinstance(driver.do(AcquireLock("a", "q1", ttl=1, wait=9_000)), Queued)
    assert isinstance(driver.do(AcquireLock("a", "q1", ttl=1, wait=9_000)), Queued)
    assert isinstance(driver.do(AcquireLock("a", "q1", ttl=1, wait=9_000)), LimitReached)


def test_session_resources_are_limited() -> None:
    driver = Driver()
    number = driver.do(OpenSession(60_000)).id
    for lock in range(1_021):
        assert isinstance(driver.do(AcquireLock(f"l{lock}", "w", number)), Granted)
    driver.do(JoinRing("r", "m", session=number))
    driver.do(BeginTransaction(("p",), 60_000, session=number))
    driver.do(AcquireLock("other", "x", ttl=60_000))
    assert isinstance(driver.do(AcquireLock("other", "w", number, wait=60_000)), Queued)
    for command in (
        AcquireLock("l-more", "w", number),
        AcquireLock("other", "w2", number, wait=60_000),
        JoinRing("r", "m2", session=number),
        BeginTransaction(("p",), 60_000, session=number),
    ):
        refused = driver.do(command)
        assert isinstance(refused, LimitReached)
        assert refused.fields["field"] == refused.fields["reason"] == "holdings"
    # Updating a member does not count as another resource.
    assert not isinstance(driver.do(JoinRing("r", "m", 2.0, session=number)), RaftcoordError)
    # A granted wait still counts as one resource; ending a resource frees capacity.
    driver.do(ReleaseLock("other", "x", driver.machine.locks.get("other").holders[0].token))
    assert isinstance(driver.do(AcquireLock("l-more", "w", number)), LimitReached)
    driver.do(RollbackTransaction(1))
    assert isinstance(driver.do(AcquireLock("l-more", "w", number)), Granted)


def test_a_gateway_with_too_many_bytes_of_answers_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bounds, "STORED_ANSWER_BYTES", 1_000)
    machine, replies = Machine(), []
    for seq in range(1, 40):
        envelope = Envelope("n1", 1, seq, 1, "", AcquireLock(f"l{seq}", "w", ttl=60_000))
        replies.append(machine.apply(seq, 1, 0, encode(envelope)).reply)
    assert isinstance(replies[0], Granted)
    assert isinstance(replies[-1], Overloaded)
    granted = sum(isinstance(reply, Granted) for reply in replies)
    assert granted == len(machine.locks.table) < 20
    # Raising `low` lets the gateway continue.
    envelope = Envelope("n1", 1, 40, 40, "", AcquireLock("m", "w", ttl=60_000))
    assert isinstance(machine.apply(40, 1, 0, encode(envelope)).reply, Granted)


def timers_in_memory(machine: Machine) -> int:
    """Return the number of deadlines, including cancelled ones, which no snapshot shows."""
    return len(machine._deadlines.heap) + len(machine._deadlines._former)


def test_names_that_were_used_leave_nothing() -> None:
    driver = Driver()
    machine = driver.machine
    for number in range(4_000):
        name = f"name-{number}"
        driver.do(AcquireLock(name, "w", ttl=86_400_000))
        driver.do(AcquireLock(name, "x", ttl=86_400_000, wait=3_600_000))
        driver.do(ReleaseLock(name, "w", 2 * number + 1))
        driver.do(ReleaseLock(name, "x", 2 * number + 2))
    machine.feed = Feed()  # it has a bound of its own
    assert len(packed(machine)) < 700
    assert timers_in_memory(machine) < 3_000
    assert kept_entries(machine.locks.queues) == 0


def test_a_lock_costs_the_same_among_few_and_many() -> None:
    """Count calls instead of measuring time."""

    def calls(driver: Driver) -> int:
        count = 0

        def profile(frame: object, event: str, argument: object) -> None:
            nonlocal count
            count += event in ("call", "c_call")

        name = "one-more"
        sys.setprofile(profile)
        try:
            granted = driver.do(AcquireLock(name, "w", ttl=60_000))
            driver.do(ReleaseLock(name, "w", granted.token))
            driver.do(ReleaseLock("q", "w", 1))
        finally:
            sys.setprofile(None)
        return count

    def filled(count: int) -> Driver:
        driver = Driver()
        driver.do(AcquireLock("q", "w", ttl=60_000))
        for number in range(count):
            driver.do(AcquireLock(f"l{number}", "w", ttl=60_000))
            driver.do(OpenSession(60_000))
            driver.do(AcquireLock("q", f"w{number}", ttl=60_000, wait=60_000))
        return driver

    assert calls(filled(3_000)) <= calls(filled(30)) + 10
