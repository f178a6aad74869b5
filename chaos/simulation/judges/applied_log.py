"""All members apply the same entries in the same order, with the same effect.

Source: Raft paper, figure 3, State Machine Safety.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple, Protocol
from zlib import crc32

from chaos.simulation.judges.dedup import DedupModel
from chaos.simulation.judges.idempotency import IdempotencyModel
from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation
from raftcoord.commands import (
    AcknowledgeRing,
    AcknowledgeTransaction,
    AdvanceClock,
    Batch,
    BatchDone,
    CancelAcquire,
    CancelWait,
    CloseSession,
    ClusterFounded,
    CommitTransaction,
    Envelope,
    ForceRelease,
    KeepAlive,
    RefreshLock,
    ReleaseLock,
    ReleaseLocks,
    Reply,
    RollbackTransaction,
    SimpleCommit,
    SimpleRollback,
    SimpleUnlock,
    VoteTransaction,
    decode,
)
from raftcoord.errors import RaftcoordError
from raftcoord.machine.events import Event
from raftcoord.machine.machine import Applied, Machine

SAFETY = "state machine safety"


_PRIORITY_LAG = 1_000
"""Milliseconds by which one of the commands below may overtake an expiry."""
PRIORITY_COMMANDS: frozenset[type] = frozenset(
    (
        KeepAlive,
        CloseSession,
        ReleaseLock,
        ReleaseLocks,
        ForceRelease,
        AcknowledgeRing,
        RefreshLock,
        CancelAcquire,
        CancelWait,
        VoteTransaction,
        CommitTransaction,
        RollbackTransaction,
        AcknowledgeTransaction,
        SimpleUnlock,
        SimpleCommit,
        SimpleRollback,
    )
)


class Entry(NamedTuple):
    """One command of the log, as first applied by any member.

    Args:
        time: virtual time in seconds.
        member: the member that applied it.
        number: log index; the commands of a batch share it.
        revision: the command's revision.
        clock: the model's cluster time in ms after the command; deadlines up to it have expired.
        now: the later of `clock` and the entry's timestamp; new leases start at this time.
        fresh: whether request id and idempotency key are both new, so that `reply` is no replay.
        events: events of the command and of the deadlines that fired before it.
        machine: the state after the whole log entry.
        last: whether this is the entry's last command, so that `machine` reflects exactly it.
    """

    time: float
    member: str
    number: int
    revision: int
    term: int
    clock: int
    now: int
    envelope: Envelope | None
    fresh: bool
    reply: Reply | RaftcoordError | None
    events: tuple[Event, ...]
    machine: Machine
    last: bool


class Reader(Protocol):
    """A judge that consumes the applied commands."""

    def read(self, entry: Entry) -> None:
        """Check the next command and update the model. Raises Violation."""


class _Fingerprint(NamedTuple):
    term: int
    stamp: int
    payload: int
    digest: int


class AppliedLog(Observer):
    """The applied log, compared across members and passed to each reader once, in order.

    Attributes:
        terms: the term of each applied entry, by index; index 0 is a placeholder.
    """

    def __init__(self, once: DedupModel, readers: tuple[Reader, ...] = ()) -> None:
        self.terms = [0]
        self.clock = 0
        self.revision = 0
        self.keys = IdempotencyModel()
        self._once = once
        self._readers = [*readers]
        self._seen = [_Fingerprint(0, 0, 0, 0)]
        self._clocks = [0]
        self._due: int | None = None
        self._at: dict[str, int] = {}
        self._acknowledged = 0
        self._merged: dict[int, frozenset[int | str]] = {}

    def add(self, reader: Reader) -> None:
        """Register another reader."""
        self._readers.append(reader)

    @property
    def last(self) -> int:
        """The highest index that any member has applied."""
        return len(self.terms) - 1

    def started(self, time: float, member: str, life: int) -> None:
        self._at[member] = 0

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self._at.pop(member, None)

    def applied(
        self,
        time: float,
        member: str,
        index: int,
        term: int,
        stamp: int,
        payload: bytes,
        applied: Applied,
        machine: Machine,
    ) -> None:
        if index != self._at.get(member, 0) + 1:
            text = f"{member} applies entry {index} after entry {self._at.get(member, 0)}"
            raise Violation(SAFETY, text)
        self._at[member] = index
        seen = _Fingerprint(term, stamp, crc32(payload), machine.digest())
        if index < len(self._seen):
            if seen != self._seen[index]:
                raise Violation(SAFETY, self._difference(member, index, seen))
            return
        if index > len(self._seen):
            text = f"{member} applies entry {index}, but no member applied {len(self._seen)}"
            raise Violation(SAFETY, text)
        if term < self.terms[-1]:
            text = f"entry {index} has term {term}, the one before it {self.terms[-1]}"
            raise Violation(SAFETY, text)
        self._read(time, member, index, seen, payload, applied, machine)

    def _read(
        self,
        time: float,
        member: str,
        index: int,
        seen: _Fingerprint,
        payload: bytes,
        applied: Applied,
        machine: Machine,
    ) -> None:
        envelope, now = applied.envelope, max(self.clock, seen.stamp)
        commands = list(self._divide(index, applied, seen.term, now))
        self.clock = commands[-1][1]
        if machine.clock != self.clock:
            text = f"after entry {index} the clock should be {self.clock} ms, not {machine.clock}"
            raise Violation(SAFETY, text)
        for event in applied.events:
            if event.kind == "alarm":
                text = f"entry {index}, {event.key}: {event.data.error}\n{event.data.trace}"
                raise Violation("crash", text)
        if envelope is not None and not envelope.seq and type(envelope.command) is KeepAlive:
            self._merged[index] = frozenset(envelope.command.ids)
        # A deadline can change the state without an event, e.g. when a lock delay ends.
        was_due = self._due is not None and self._due <= self.clock
        changed = seen.digest != self._seen[-1].digest and not was_due
        self._due = machine.next_deadline()
        repeated = self._once.begin(index, payload, applied, changed=changed)
        self._count(index, applied, [command.revision for command, _ in commands], machine)
        self._seen.append(seen)
        self._clocks.append(self.clock)
        self.terms.append(seen.term)
        for place, (command, clock) in enumerate(commands, 1):
            fresh = self._once.execute(index, command, repeated=repeated)
            own, reply, fresh = self.keys.execute(index, command, fresh=fresh)
            entry = Entry(
                time,
                member,
                index,
                command.revision,
                seen.term,
                clock,
                now,
                own,
                fresh,
                reply,
                command.events,
                machine,
                place == len(commands),
            )
            for reader in self._readers:
                reader.read(entry)

    def _divide(
        self, index: int, applied: Applied, term: int, now: int
    ) -> Iterator[tuple[Applied, int]]:
        """Yield each command of an entry as if it were a separate entry, with the clock after it.

        A batch that is not executed advances the clock as its first command would.
        """
        clock, whole = self.clock, applied.envelope
        if whole is not None and isinstance(whole.command, Batch):
            parts, reply = whole.command.parts, applied.reply
            answers = len(reply.replies) if isinstance(reply, BatchDone) else len(parts)
            if answers != len(parts) or len(applied.ends) not in (0, len(parts)):
                text = f"entry {index} has {len(parts)} commands, of which {len(applied.ends)} were"
                raise Violation(SAFETY, f"{text} executed, and {answers} replies")
            if not applied.ends:
                now = clock = max(clock, now - _lag(whole.single(parts[0]), term, now))
        for command in applied.each():
            clock = max(clock, now - _lag(command.envelope, term, now))
            yield command, clock

    def _count(self, index: int, applied: Applied, revisions: list[int], machine: Machine) -> None:
        """Check that the executed commands have consecutive revisions."""
        first = self.revision + 1
        self.revision += max(1, len(applied.ends))
        expected = list(range(first, self.revision + 1))
        if len(revisions) == len(expected) and revisions != expected:
            text = f"the commands of entry {index} have the revisions {revisions}"
            raise Violation(SAFETY, f"{text}; expected {expected}")
        if isinstance(applied.reply, ClusterFounded):
            self.revision += applied.reply.skipped
        if machine.revision != self.revision:
            text = f"after entry {index} the revision should be {self.revision}, not"
            raise Violation(SAFETY, f"{text} {machine.revision}")

    def restored(self, time: float, member: str, machine: Machine) -> None:
        index = machine.applied
        if index < self._at.get(member, 0):
            text = f"{member} goes back from entry {self._at[member]} to a snapshot of {index}"
            raise Violation(SAFETY, text)
        if index >= len(self._seen):
            text = f"{member} takes a snapshot of entry {index}, which no member applied"
            raise Violation(SAFETY, text)
        had = (self._clocks[index], self._seen[index].digest)
        has = (machine.clock, machine.digest())
        if index and has != had:
            text = (
                f"{member} restores entry {index} with clock and digest {has}; the members that"
                f" applied it had {had}"
            )
            raise Violation(SAFETY, text)
        self._at[member] = index

    def resolved(self, time: float, member: str, payload: bytes, kind: str, index: int) -> None:
        if kind != "applied":
            return
        known = self._seen[index] if index < len(self._seen) else None
        here = index <= self._at.get(member, 0)
        if not here or known is None or not self._holds(index, payload, known):
            text = f"{member} reports a proposal as entry {index}, but did not apply it there"
            raise Violation(SAFETY, text)
        self._acknowledged = max(self._acknowledged, index)

    def _holds(self, index: int, payload: bytes, known: _Fingerprint) -> bool:
        """Return whether the entry holds this command, possibly merged with other keepalives."""
        if crc32(payload) == known.payload:
            return True
        merged = self._merged.get(index)
        command = None if merged is None else decode(payload).command
        return (
            isinstance(command, KeepAlive) and merged is not None and merged.issuperset(command.ids)
        )

    def ended(self, time: float, world: Any) -> None:
        """Check that every member has applied all acknowledged entries."""
        for member, index in sorted(self._at.items()):
            if index < self._acknowledged:
                text = f"{member} ends at entry {index}, {self._acknowledged} was acknowledged"
                raise Violation("durability", text)

    def _difference(self, member: str, index: int, seen: _Fingerprint) -> str:
        first = self._seen[index]
        names = [
            name for name in _Fingerprint._fields if getattr(first, name) != getattr(seen, name)
        ]
        return (
            f"{member} applies entry {index} as {seen}, another member as {first}:"
            f" {' and '.join(names)} differ"
        )


def _lag(envelope: Envelope | None, term: int, now: int) -> int:
    """Return the milliseconds by which the clock may trail the entry's timestamp.

    It trails for commands that renew, release or decide, so that a client that was on time does not
    lose to an expiry. An `AdvanceClock` from another term does not advance the clock at all.
    """
    if envelope is None:
        return 0
    command = envelope.command
    if type(command) is AdvanceClock:
        return 0 if command.term == term else now
    return _PRIORITY_LAG if type(command) in PRIORITY_COMMANDS else 0


__all__ = ["PRIORITY_COMMANDS", "AppliedLog", "Entry", "Reader"]
