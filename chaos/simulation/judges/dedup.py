"""Every request is executed at most once, and its caller gets one correct outcome.

Source: Ongaro, Consensus: Bridging Theory and Practice (2014) §6.3.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation
from raftcoord.commands import AcquireCancelled, Batch, CancelAcquire, Reply, decode
from raftcoord.errors import RaftcoordError, Stale, WaitCancelled
from raftcoord.machine.events import RequestId
from raftcoord.machine.machine import Applied
from raftcoord.machine.requests.dedup import CHANGING

Key = tuple[str, int, int]
"""Request id: gateway, boot, sequence number."""

ONCE = "applied once"
ANSWERS = "answers"

_COMMAND_REASONS = {
    "session.opened": ("opened",),
    "session.ended": ("closed",),
    "lock.released": ("released", "cancelled"),
    "transaction.begun": (None,),
    "transaction.decided": (None, "vote", "rollback"),
}
"""Event kind → reasons that only a command can cause, never a deadline."""
_COMMAND_EVENTS = ("transaction.finished", "ring.deleted")


class _Proposed:
    """Counts of one request's log entries and reported outcomes."""

    __slots__ = ("answered", "applied", "reported", "unknown")

    def __init__(self) -> None:
        self.applied = 0
        self.reported = 0
        self.unknown = 0
        self.answered = False


class DedupModel(Observer):
    """Model of request deduplication.

    `AppliedLog` calls `begin` for each entry and `execute` for each command, before any reader.
    """

    def __init__(self) -> None:
        self._payloads: dict[Key, bytes] = {}
        self._replies: dict[Key, Reply | RaftcoordError | None] = {}
        self._proposed: dict[bytes, _Proposed] = {}
        self._life: dict[str, int] = {}
        self._in: dict[bytes, tuple[str, int]] = {}
        self._batched = 0
        self._in_batch = False
        self._fixed: set[Key] = set()
        """Batched commands with replies that are stored with the batch and never change. A cancel
        may revoke their grants, but only when no caller still waits for the reply.
        """

    def begin(self, index: int, payload: bytes, applied: Applied, *, changed: bool) -> bool:
        """Return whether the entry is a duplicate, and check that a duplicate changed nothing.

        Args:
            changed: whether the entry changed the state digest.
        """
        envelope = applied.envelope
        self._in_batch = envelope is not None and isinstance(envelope.command, Batch)
        if envelope is None or not envelope.seq:
            return False
        if isinstance(envelope.command, Batch) and len(envelope.command.parts) > 1:
            self._batched += 1
        key = (envelope.gateway, envelope.boot, envelope.seq)
        first = self._payloads.setdefault(key, payload)
        proposed = self._proposed.get(payload)
        if proposed is None:
            proposed = self._proposed[payload] = _Proposed()
        proposed.applied += 1
        self._check_count(index, proposed, key)
        if first != payload:
            raise Violation(ONCE, f"request {key} is reused for another command at entry {index}")
        if proposed.applied > 1 and changed and not applied.events:
            text = f"request {key} is repeated in entry {index} and changes the state"
            raise Violation(ONCE, text)
        return proposed.applied > 1

    def execute(self, index: int, applied: Applied, *, repeated: bool) -> bool:
        """Return whether the command's request id is new.

        A duplicate must not be executed, even if it arrives in a different batch.

        Args:
            applied: the command's result, as if it were a separate entry.
            repeated: whether its whole entry is a duplicate.
        """
        envelope = applied.envelope
        if applied.events:
            self._settle(applied)  # deadlines fire before the command
        if envelope is None or not envelope.seq:
            if repeated:
                self._check_events(f"entry {index} is a duplicate", applied)
            return not repeated
        key = (envelope.gateway, envelope.boot, envelope.seq)
        if repeated or key in self._replies:
            self._check_repeat(index, key, applied)
            return False
        self._replies[key] = applied.reply
        if self._in_batch and not isinstance(applied.reply, CHANGING):
            self._fixed.add(key)
        if type(envelope.command) is CancelAcquire:
            self._cancelled(envelope.command, applied.reply)
        return True

    def _check_count(self, index: int, proposed: _Proposed, key: tuple[str, int, int]) -> None:
        # Only one attempt is in flight at a time, and a refused attempt never commits.
        most = proposed.unknown + 1
        if proposed.applied > most:
            text = (
                f"entry {index} holds request {key} for the {proposed.applied}th time, after"
                f" {proposed.unknown} attempts of unknown outcome and at most one in flight"
            )
            raise Violation(ONCE, text)

    def _check_repeat(self, index: int, key: Key, applied: Applied) -> None:
        where = f"request {key} is repeated in entry {index}"
        self._check_events(where, applied)
        reply = applied.reply
        if not isinstance(reply, Stale) and not _same(reply, self._replies.get(key)):
            text = f"{where} and is answered {reply!r}, not {self._replies.get(key)!r}"
            raise Violation(ONCE, text)

    def _check_events(self, where: str, applied: Applied) -> None:
        for event in applied.events:
            reasons = _COMMAND_REASONS.get(event.kind)
            if event.kind in _COMMAND_EVENTS or (
                reasons is not None and getattr(event.data, "reason", None) in reasons
            ):
                raise Violation(ONCE, f"{where} and is executed again: {event}")

    def _settle(self, applied: Applied) -> None:
        for event in applied.events:
            if event.kind in ("lock.granted", "lock.all-granted"):
                self._settled(event.data.requests, event.data.reply)
            elif event.kind == "lock.wait-ended":
                self._settled(event.data.requests, event.data.error)

    def _settled(self, requests: tuple[RequestId, ...], reply: Any) -> None:
        for request in requests:
            key = (request.gateway, request.boot, request.seq)
            if key in self._replies:
                self._replies[key] = reply

    def _cancelled(self, command: CancelAcquire, reply: Any) -> None:
        key = (command.gateway, command.boot, command.seq)
        if key in self._fixed or key not in self._replies:
            return
        if isinstance(reply, AcquireCancelled) and reply.was == "granted":
            self._replies[key] = WaitCancelled("cancelled", name=command.name)

    # Outcomes reported to callers.

    def started(self, time: float, member: str, life: int) -> None:
        self._life[member] = life

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self._life.pop(member, None)

    def resolved(self, time: float, member: str, payload: bytes, kind: str, index: int) -> None:
        proposed = self._proposed.get(payload)
        if proposed is None:
            proposed = self._proposed[payload] = _Proposed()
        if proposed.answered:
            raise Violation(
                ANSWERS, f"{member} reports {kind} for a proposal already reported as applied"
            )
        self._in[payload] = (member, self._life.get(member, 0))
        proposed.reported += 1
        if kind == "applied":
            proposed.answered = True
            if not proposed.applied and not decode(payload).command.gather:
                raise Violation(ONCE, f"{member} reports a proposal as entry {index}: not applied")
        elif kind == "unknown":
            proposed.unknown += 1

    def ended(self, time: float, world: Any) -> None:
        """Check that no refused attempt was applied, now that none is in flight."""
        for payload, proposed in self._proposed.items():
            member, life = self._in.get(payload, ("", 0))
            if self._life.get(member) != life or not proposed.reported:
                continue  # an attempt may have died with its node
            most = proposed.unknown + proposed.answered
            if proposed.applied > most:
                text = (
                    f"a request of {member} is {proposed.applied} times in the log; of"
                    f" {proposed.reported} attempts all but {most} were refused"
                )
                raise Violation(ONCE, text)

    def counts(self) -> Counter[str]:
        """Count requests, duplicate entries and batches."""
        repeats = sum(max(0, proposed.applied - 1) for proposed in self._proposed.values())
        return Counter(requests=len(self._replies), repeats=repeats, batches=self._batched)


def _same(reply: Any, first: Any) -> bool:
    if isinstance(reply, RaftcoordError) and isinstance(first, RaftcoordError):
        return reply.slug == first.slug
    return bool(reply == first)
