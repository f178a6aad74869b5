"""Reference model of request ids: a duplicate changes nothing, and gets the first reply.

Source: Ongaro, Consensus: Bridging Theory and Practice (2014) §6.3.
"""

from __future__ import annotations

from msgspec import msgpack

from chaos.simulation.judges.base import ONCE
from chaos.simulation.judges.models.model import Outcome, completed_requests, request_of
from chaos.simulation.violation import Violation
from raftcoord.commands import AcquireCancelled, Batch, CancelAcquire
from raftcoord.errors import RaftcoordError, Stale, WaitCancelled
from raftcoord.machine.events import RequestId
from raftcoord.machine.machine import Applied, Machine
from raftcoord.machine.requests.dedup import CHANGING

_COMMAND_REASONS = {
    "session.opened": ("opened",),
    "session.ended": ("closed",),
    "lock.released": ("released", "cancelled"),
    "transaction.begun": (None,),
    "transaction.decided": (None, "vote", "rollback"),
}
"""Event kind → reasons that only a command can cause, never a deadline."""
_COMMAND_EVENTS = ("transaction.finished", "ring.deleted")


class DedupModel:
    """The payload and reply of each request id.

    `Models` calls `begin` for each entry and `execute` for each command, before the other models.
    """

    def __init__(self) -> None:
        self._payloads: dict[RequestId, bytes] = {}
        self._replies: dict[RequestId, Outcome | None] = {}
        self._digest = 0
        self._due: int | None = None
        self._in_batch = False
        self._fixed: set[RequestId] = set()
        """Batched commands with replies that are stored with the batch and never change. A cancel
        may revoke their grants, but only when no caller still waits for the reply.
        """

    def begin(self, payload: bytes, applied: Applied, machine: Machine) -> bool:
        """Return whether the entry is a duplicate, and check that a duplicate changed nothing."""
        envelope, digest = applied.envelope, machine.digest()
        # A deadline can change the state without an event, e.g. when a lock delay ends.
        was_due = self._due is not None and self._due <= machine.clock
        changed = digest != self._digest and not was_due and not applied.events
        self._digest, self._due = digest, machine.next_deadline()
        self._in_batch = envelope is not None and isinstance(envelope.command, Batch)
        if envelope is None or not envelope.seq:
            return False
        request = request_of(envelope)
        if request not in self._payloads:
            self._payloads[request] = payload
            return False
        if self._payloads[request] != payload:
            raise Violation(ONCE, f"{request} is reused for another command")
        if changed:
            raise Violation(ONCE, f"{request} is repeated and changes the state")
        return True

    def execute(self, applied: Applied, *, is_repeated: bool) -> bool:
        """Return whether the command's request id is new.

        A duplicate must not be executed, even if it arrives in a different batch.

        Args:
            applied: the command's result, as if it were a separate entry.
            is_repeated: whether its whole entry is a duplicate.
        """
        envelope, reply = applied.envelope, applied.reply
        for request, _, outcome in completed_requests(applied.events):
            if request in self._replies:
                self._replies[request] = outcome
        if envelope is None or not envelope.seq:
            if is_repeated:
                _check_events("the batch", applied)
            return not is_repeated
        request, command = request_of(envelope), envelope.command
        if is_repeated or request in self._replies:
            _check_events(request, applied)
            first = self._replies.get(request)
            if not isinstance(reply, Stale) and not _is_same(reply, first):
                raise Violation(ONCE, f"{request} is repeated and gets {reply!r}, not {first!r}")
            return False
        self._replies[request] = reply
        if self._in_batch and not isinstance(reply, CHANGING):
            self._fixed.add(request)
        if isinstance(command, CancelAcquire) and isinstance(reply, AcquireCancelled):
            acquire = request_of(command)
            if reply.was == "granted" and acquire in self._replies and acquire not in self._fixed:
                self._replies[acquire] = WaitCancelled("", name=command.name, reason="acquire")
        return True


def _check_events(duplicate: object, applied: Applied) -> None:
    """Check that deadlines can have caused all events of a duplicate."""
    for event in applied.events:
        reasons = _COMMAND_REASONS.get(event.kind, ())
        if event.kind in _COMMAND_EVENTS or getattr(event.data, "reason", None) in reasons:
            raise Violation(ONCE, f"{duplicate} is repeated and executed again: {event}")


def _is_same(reply: Outcome | None, first: Outcome | None) -> bool:
    """Return whether a retry got the first reply. Feature level 1 stores fewer error fields."""
    if isinstance(reply, RaftcoordError) and isinstance(first, RaftcoordError):
        # Compare encodings, because a stored tuple comes back as a list.
        expected = {name: first.fields.get(name) for name in reply.fields}
        return reply.slug == first.slug and msgpack.encode(reply.fields) == msgpack.encode(expected)
    return reply == first
