"""Batches: each command has the effect that it has as an entry of its own."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from raftcoord.commands import (
    AcquireLock,
    AnyCommand,
    Batch,
    BatchDone,
    CancelAcquire,
    Envelope,
    Granted,
    LockBounds,
    OpenSession,
    Part,
    Queued,
    RaiseLevel,
    RefreshLock,
    Released,
    ReleaseLock,
    decode,
    encode,
    encode_batch,
    encode_part,
    keyed,
)
from raftcoord.commands.access import OPERATOR, BeginAccess, PutIdentity, PutRole, Rule
from raftcoord.errors import InternalError, LockHeld, Stale, WaitCancelled
from raftcoord.machine import Applied, Machine
from raftcoord.machine.locks.grants import Grants
from raftcoord.machine.requests.dedup import RequestDedup
from tests.machine.helpers import check_indexes, packed
from tests.machine.logs import OWNERS, LogMaker
from tests.seeds import seeds

TTLS = (None, 50, 300, 300, 5_000, 5_000, 5_000, 0, LockBounds.LOCK_TTL + 1)
OPTIONS = (
    {"mode": "shared"},
    {"limit": 2},
    {"permits": 1},
    {"delay": 300},
    {"hold_at_least": 300},
    {"max_hold": 300},
    {"reentrant": True},
    {"wait": 1_000},
    {"meta": {"k": 1}},
)


class LockLogMaker(LogMaker):
    """Maker of batches that consist mostly of acquires, refreshes and releases."""

    def _command(self) -> AnyCommand:
        random, grants = self._random, self._machine.locks.grants.table
        name, owner, ttl = f"p{random.randrange(24)}", random.choice(OWNERS), random.choice(TTLS)
        session = random.choice((None, self._some_session()))
        if random.randrange(4) == 0:
            return super()._command()
        if random.randrange(2) or not len(grants):
            options = random.choice(OPTIONS) if random.randrange(4) == 0 else {}
            return AcquireLock(name, owner, session, ttl, **options)
        token = random.choice(list(grants.rows))
        grant = grants[token]
        held = grant.name, grant.holder.owner, token, grant.holder.session
        command = random.choice((ReleaseLock(*held), RefreshLock(*held, ttl)))
        wrong = random.choice(({"name": name}, {"owner": owner}, {"session": session}))
        return replace(command, **wrong) if random.randrange(6) == 0 else command


def rows(machine: Machine) -> dict[str, Any]:
    """Return all tables except those for deduplication, which depend on the batching."""
    tables = {table.name: dict(table.items()) for table in machine._tables()}
    del tables["answers"], tables["gateways"]
    return tables


@pytest.mark.parametrize("seed", seeds(40))
@pytest.mark.parametrize("make", [LogMaker, LockLogMaker])
def test_batch_equals_its_commands_applied_separately(make: type[LogMaker], seed: int) -> None:
    machine, other = Machine(), Machine()
    maker = make(Random(seed), machine)
    raised = maker.raised()
    machine.apply(*raised)
    other.apply(*raised)
    for _ in range(60):
        entry, alone = maker.batch(repeats=False)
        _, term, time, _ = entry
        together = machine.apply(*entry)
        single = [other.apply(other.applied + 1, term, time, encode(one)) for one in alone]
        each = list(together.each())
        assert [one.reply for one in each] == [one.reply for one in single]
        assert [one.events for one in each] == [one.events for one in single]
        assert [one.revision for one in each] == [one.revision for one in single]
        assert [one.envelope for one in each] == [one.envelope for one in single]
        assert rows(machine) == rows(other)
    assert list(machine.feed.batches(100)) == list(other.feed.batches(100))
    assert machine.revision == other.revision == other.applied > machine.applied


class Caller:
    """Sender of batches to a machine at the highest feature level."""

    def __init__(self) -> None:
        self.machine = Machine()
        self.machine.apply(1, 1, 1_000, encode(Envelope("", 0, 0, 0, "", RaiseLevel(2))))
        self.time = 1_000

    def send(self, *commands: Any, seq: int, low: int = 1, after: int = 0) -> Applied:
        """Apply a batch of commands numbered from `seq`. The batch gets the next number."""
        parts = [encode_part(Part(at, command)) for at, command in enumerate(commands, seq)]
        payload = encode_batch("n1", 1, seq + len(commands), low, parts)
        self.time += after
        return self.machine.apply(self.machine.applied + 1, 1, self.time, payload)


def replies(applied: Applied) -> tuple[Any, ...]:
    assert isinstance(applied.reply, BatchDone), applied.reply
    return applied.reply.replies


def test_each_command_has_an_answer_and_a_revision() -> None:
    caller = Caller()
    applied = caller.send(
        AcquireLock("a", "x", ttl=5_000),
        AcquireLock("a", "y", ttl=5_000),
        AcquireLock("b", "y", ttl=5_000),
        seq=1,
    )
    first, refused, third = replies(applied)
    assert (first, third) == (
        Granted("a", 1, "x", None, 5_000),
        Granted("b", 2, "y", None, 5_000),
    )
    assert isinstance(refused, LockHeld)
    assert [one.revision for one in applied.each()] == [2, 3, 4]
    assert (caller.machine.revision, caller.machine.applied) == (4, 2)
    feed = caller.machine.feed.after(0)
    assert [(revision, events[0].key) for revision, events in feed] == [(2, "a"), (4, "b")]


def test_revisions_go_on_in_a_restored_machine() -> None:
    caller = Caller()
    caller.send(OpenSession(5_000), OpenSession(5_000), seq=1)
    copy = Machine()
    copy.restore(caller.machine.pack())
    assert copy.revision == caller.machine.revision == 3


def test_duplicate_batch_is_replayed() -> None:
    caller = Caller()
    commands = AcquireLock("a", "x", ttl=5_000), AcquireLock("a", "y", ttl=5_000, wait=9_000)
    first = caller.send(*commands, seq=1)
    before = packed(caller.machine)
    granted, queued = replies(first)
    assert isinstance(queued, Queued)
    again = caller.send(*commands, seq=1)
    assert again.reply == first.reply
    assert len(packed(caller.machine)) == len(before)
    # The outcome of the wait replaces `Queued`.
    caller.send(ReleaseLock("a", "x", granted.token), seq=4)
    assert replies(caller.send(*commands, seq=1))[1] == Granted("a", 2, "y", None, 5_000)
    assert caller.machine.locks.get("a").holders[0].owner == "y"


def test_a_cancel_that_overtook_its_acquire_forbids_it() -> None:
    caller = Caller()
    caller.send(CancelAcquire("a", "x", "n1", 1, 2), seq=5)
    held, cancelled = replies(
        caller.send(AcquireLock("b", "x", ttl=5_000), AcquireLock("a", "x", ttl=5_000), seq=1)
    )
    assert isinstance(held, Granted)
    assert isinstance(cancelled, WaitCancelled)
    assert not caller.machine.locks.get("a").holders


def test_command_below_low_is_stale() -> None:
    caller = Caller()
    caller.send(AcquireLock("c", "x", ttl=5_000), seq=9, low=2)
    late, taken = replies(
        caller.send(AcquireLock("a", "x", ttl=5_000), AcquireLock("b", "x", ttl=5_000), seq=1)
    )
    assert isinstance(late, Stale)
    assert isinstance(taken, Granted)


def test_release_precedes_recent_expiries() -> None:
    """Releases skip the deadlines of the last second; the other commands of the batch do not."""
    caller = Caller()
    held = replies(caller.send(AcquireLock("a", "x", ttl=500), seq=1))[0]
    released, taken = replies(
        caller.send(
            ReleaseLock("a", "x", held.token), AcquireLock("a", "y", ttl=500), seq=3, after=900
        )
    )
    assert released == Released("a", held.token)
    assert taken == Granted("a", 2, "y", None, 500)


def test_a_bug_undoes_its_own_command_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    caller = Caller()
    create = Grants.create

    def faulty(self: Grants, name: str, *arguments: Any, **options: Any) -> Granted:
        reply = create(self, name, *arguments, **options)
        if name == "b":
            raise RuntimeError("a bug")
        return reply

    monkeypatch.setattr(Grants, "create", faulty)
    commands = [AcquireLock(name, "x", ttl=5_000) for name in "abc"]
    first, broken, third = replies(caller.send(*commands, seq=1))
    assert (first.token, third.token) == (1, 2)
    assert isinstance(broken, InternalError)
    assert not caller.machine.locks.get("b").holders
    check_indexes(caller.machine)


def test_unencodable_record_fails_only_its_command(monkeypatch: pytest.MonkeyPatch) -> None:
    caller = Caller()
    sessions = caller.machine.sessions

    def faulty(command: OpenSession, envelope: Envelope) -> Any:
        return sessions.open(replace(command, meta={"too large": 1 << 64}), envelope)

    monkeypatch.setitem(caller.machine._handlers, OpenSession, faulty)
    a, b = (AcquireLock(name, "x", ttl=5_000) for name in "ab")
    kinds = [type(reply) for reply in replies(caller.send(a, OpenSession(5_000), b, seq=1))]
    assert kinds == [Granted, InternalError, Granted]
    assert [alarm.error for alarm in caller.machine.alarms] == ["OverflowError"]
    check_indexes(caller.machine)


def test_permissions_are_checked_for_each_command() -> None:
    machine = Caller().machine
    commands = [
        (BeginAccess("root", "c", b"d"), OPERATOR),
        (PutRole("worker", (Rule("write", "locks", "x/"),)), "root"),
        (PutIdentity("ann", ("worker",)), "root"),
        *((AcquireLock(name, "w", ttl=500), "ann") for name in ("x/1", "x/2", "y/1", "x/3")),
        (AcquireLock("x/4", "w", ttl=500), ""),
    ]
    parts = [encode_part(Part(seq, *command)) for seq, command in enumerate(commands, 1)]
    applied = machine.apply(2, 1, 1_000, encode_batch("n1", 1, 99, 1, parts))
    kinds = [type(reply).__name__ for reply in replies(applied)[3:]]
    assert kinds == ["Granted", "Granted", "Forbidden", "Granted", "Unauthenticated"]


def test_batch_rolls_back_if_its_replies_cannot_be_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    caller = Caller()
    caller.send(AcquireLock("old", "x", ttl=100), seq=1)
    before = rows(caller.machine)

    def faulty(self: RequestDedup, envelope: Envelope, reply: Any) -> None:
        raise RuntimeError("a bug")

    with monkeypatch.context() as patch:
        patch.setattr(RequestDedup, "remember", faulty)
        applied = caller.send(
            ReleaseLock("none", "x", 7), AcquireLock("a", "x", ttl=5_000), seq=3, after=500
        )
    assert isinstance(applied.reply, InternalError)
    assert rows(caller.machine) == {**before, "alarms": rows(caller.machine)["alarms"]}
    # The deadline is still armed, and expires with the next entry.
    caller.send(OpenSession(5_000), seq=6)
    assert not caller.machine.locks.get("old").holders
    check_indexes(caller.machine)


def test_batch_round_trip() -> None:
    part = Part(4, AcquireLock("a", "x", ttl=5), "eve", credential="c")
    envelope = decode(encode_batch("n1", 2, 5, 3, [encode_part(part)]))
    assert envelope == Envelope("n1", 2, 5, 3, "", Batch((part,)))


HELD = AcquireLock("x", "a", ttl=60_000)
WAITS = AcquireLock("x", "b", ttl=60_000, wait=500)


def batch(gateway: str, *parts: Part) -> bytes:
    """Return the entry with these commands, numbered from 1 by their gateway."""
    encoded = [encode_part(part) for part in parts]
    return encode_batch(gateway, 1, len(parts) + 1, 1, encoded)


@pytest.mark.parametrize(("release", "expected"), [(True, Granted), (False, LockHeld)])
def test_duplicate_batch_with_a_key_gets_the_outcome_of_its_wait(
    release: bool, expected: type
) -> None:
    machine = Machine()
    key = keyed("k", WAITS)
    first = batch("n1", Part(1, HELD), Part(2, WAITS, key=key))
    again = batch("n2", Part(1, WAITS, key=key))
    machine.apply(1, 1, 1, first)
    machine.apply(2, 1, 2, again)
    over = ReleaseLock("x", "a", 1) if release else AcquireLock("y", "c", ttl=60_000)
    machine.apply(3, 1, 400 if release else 900, batch("n3", Part(1, over)))
    for entry, place in ((first, 1), (again, 0)):
        reply: Any = machine.apply(machine.applied + 1, 1, 901, entry).reply
        assert isinstance(reply, BatchDone)
        assert isinstance(reply.replies[place], expected)
