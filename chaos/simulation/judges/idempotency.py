"""A command with an idempotency key is executed once.

For each identity and key, the model tracks the command, its first reply and its uncancelled
attempts. A key in a lane may be rejected as stale once a later one has been executed.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from msgspec import structs, to_builtins

from chaos.simulation.violation import Violation
from raftcoord.commands import (
    AllGranted,
    CancelAcquire,
    Envelope,
    Granted,
    Queued,
    Refreshed,
    Replayed,
    Reply,
    bounds,
    decode_reply,
)
from raftcoord.errors import Overloaded, RaftcoordError, Stale
from raftcoord.machine.events import RequestId
from raftcoord.machine.machine import Applied

ONCE = "applied once"
_ENDING = (Granted, AllGranted, Refreshed)
"""Replies about grants, which may have ended by the time of a retry."""
_SETTLING = ("lock.granted", "lock.all-granted", "lock.wait-ended")


@dataclass
class _Executed:
    command: bytes
    reply: Any
    attempts: set[RequestId]


class IdempotencyModel:
    """Model of idempotency keys. `repeats` counts the replayed replies."""

    def __init__(self) -> None:
        self.repeats = 0
        self._done: dict[tuple[str, str], _Executed] = {}
        self._lanes: dict[tuple[str, str], int] = {}
        self._key_of: dict[RequestId, tuple[str, str]] = {}

    def execute(
        self, index: int, applied: Applied, *, fresh: bool
    ) -> tuple[Envelope | None, Reply | RaftcoordError | None, bool]:
        """Return (envelope, reply, whether executed), with any replayed reply unwrapped.

        Raises Violation if the command was executed twice or wrongly skipped.
        """
        envelope, reply = applied.envelope, applied.reply
        self._settle(applied)
        if envelope is None or envelope.key is None or not fresh:
            return envelope, reply, fresh
        self._check(index, envelope, reply)
        if not isinstance(reply, Replayed):
            return envelope, reply, fresh
        self.repeats += 1
        first = decode_reply(reply.answer)
        if isinstance(first, Queued):  # the retry shares the first attempt's place and deadline
            command = structs.replace(envelope.command, wait=first.ends_in)
            return structs.replace(envelope, command=command), first, True
        return envelope, first, False

    def _check(self, index: int, envelope: Envelope, reply: Any) -> None:
        assert envelope.key is not None
        key = (envelope.identity, envelope.key.name)
        where = f"entry {index} under key {key[1]}"
        done = self._done.get(key)
        request = RequestId(envelope.gateway, envelope.boot, envelope.seq)
        lane, _, number = key[1].rpartition(":")
        latest = self._lanes.get((key[0], lane), 0)
        if isinstance(reply, Replayed):
            if done is None:
                raise Violation(ONCE, f"{where} is replayed but was never executed")
            first = decode_reply(reply.answer)
            if not isinstance(done.reply, Queued) and _stable_fields(first) != _stable_fields(
                done.reply
            ):
                raise Violation(ONCE, f"{where} is answered {first}, the first was {done.reply}")
        elif isinstance(reply, Stale) and reply.fields.get("reason") == "lane":
            if latest <= int(number):
                raise Violation(ONCE, f"{where} is rejected as stale, but has no successor")
            return
        elif isinstance(reply, Stale | Overloaded):
            return  # these errors do not depend on the key
        elif isinstance(reply, RaftcoordError):
            same = done is not None and done.command == envelope.key.command
            if done is not None and same and not isinstance(done.reply, (*_ENDING, Queued)):
                raise Violation(ONCE, f"{where} is refused ({reply.slug}) although it was executed")
            return
        elif done is not None:
            raise Violation(ONCE, f"{where} is executed again: {reply}, after {done.reply}")
        else:
            done = self._done[key] = _Executed(envelope.key.command, reply, set())
            if lane.startswith(bounds.LANE_PREFIX):
                self._lanes[key[0], lane] = max(latest, int(number))
        if isinstance(done.reply, Granted | AllGranted | Queued):
            done.attempts.add(request)
            self._key_of[request] = key

    def _settle(self, applied: Applied) -> None:
        """Apply ended waits and cancellations. A key with no attempt left can be reused."""
        for event in applied.events:
            if event.kind in _SETTLING:
                for request in event.data.requests:
                    key = self._key_of.get(request)
                    if key is not None and event.kind != "lock.wait-ended":
                        self._done[key].reply = event.data.reply
                    elif key is not None:
                        self._leave(request)
        command = None if applied.envelope is None else applied.envelope.command
        if isinstance(command, CancelAcquire):
            self._leave(RequestId(command.gateway, command.boot, command.seq))

    def _leave(self, request: RequestId) -> None:
        key = self._key_of.pop(request, None)
        if key is not None:
            done = self._done[key]
            done.attempts.discard(request)
            if not done.attempts:
                del self._done[key]


def _stable_fields(reply: Any) -> Any:
    """Return the reply's fields without the time-dependent ones."""
    fields = to_builtins(reply)
    return {name: value for name, value in fields.items() if name != "expires_in"}
