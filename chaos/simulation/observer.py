"""The events of a simulated run.

Judges and recorders subclass `Observer`. Each method is called when its event happens, with `time`
in virtual seconds. Raising `Violation` ends the run. Observers must not modify a node or draw from
the simulation's random generators.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

if TYPE_CHECKING:
    from chaos.history import Invoke, Result
    from raftcoord.machine.machine import Applied, Machine

World = Any
"""`chaos.simulation.cluster.world.World`, which cannot be imported here without a cycle."""


class AppliedEntry(msgspec.Struct, frozen=True):
    """A log entry that a member has just applied.

    Args:
        time: when the member applied it, in virtual seconds.
        stamp: the entry's cluster time in ms; 0 if it has no command.
        payload: the encoded command; empty if it has none.
        result: the reply and the events that the entry caused.
        machine: the member's state machine, which later entries will change.
    """

    time: float
    member: str
    index: int
    term: int
    stamp: int
    payload: bytes
    result: Applied
    machine: Machine


class Observer:
    """Base class that ignores every event."""

    def began(self, world: World) -> None:
        """Called once before any member starts."""

    def tick(self, time: float, world: World) -> None:
        """Called every half virtual second."""

    def ended(self, time: float, world: World) -> None:
        """Called once after recovery: all members agree and no request is pending."""

    def started(self, time: float, member: str, life: int) -> None:
        """Called when a process starts. `life` numbers a member's processes from 1."""

    def opened(
        self, time: float, member: str, life: int, log: list[tuple[int, int, bytes]]
    ) -> None:
        """Called when a process has opened its data. `log` holds (index, term, command)."""

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        """Called when a process ends. `why` is "kill", "power cut" or its exit reason."""

    def delivered(self, time: float, source: str, target: str, sent: float, data: bytes) -> None:
        """Called when a protocol receives bytes. `sent` is the send time of the first byte."""

    def wrote(self, time: float, member: str, operation: str, path: str, size: int) -> None:
        """Called after a mutating disk operation, such as write, sync or rename."""

    def role(self, time: float, member: str, role: str, term: int) -> None:
        """Called when the term or role (leader, follower, candidate, learner) changes."""

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        """Called when an entry is appended to a member's log, before it is durable."""

    def cut(self, time: float, member: str, index: int) -> None:
        """Called when a member truncates its log from `index` on."""

    def reset(self, time: float, member: str, index: int, term: int, kept: bool) -> None:
        """Called when a snapshot replaces the log up to `index`. If `kept`, later entries
        remain."""

    def applied(self, entry: AppliedEntry) -> None:
        """Called when a member applies an entry."""

    def restored(self, time: float, member: str, machine: Machine) -> None:
        """Called when a member restores a snapshot, at startup or from the leader."""

    def resolved(self, time: float, member: str, payload: bytes, kind: str, index: int) -> None:
        """Called when a proposal gets its outcome: "applied", "refused" or "unknown"."""

    def barrier(self, time: float, member: str, asked: float, index: int | None) -> None:
        """Called when a read barrier completes. `index` is None if it failed."""

    def notified(
        self,
        time: float,
        member: str,
        message: dict[str, Any],
        status: int | None,
        body: bytes = b"",
    ) -> None:
        """Called when a member sends a callback (`status` None) and when the receiver responds."""

    def fault(self, time: float, name: str, detail: str) -> None:
        """Called when a fault starts or ends."""

    def noted(self, time: float, program: str, text: str) -> None:
        """Called when a program of `programs` calls its client, or gets a result."""

    def invoked(self, time: float, line: Invoke) -> None:
        """Called when a client starts an operation."""

    def completed(self, time: float, line: Result) -> None:
        """Called when a client's operation completes, possibly with an unknown outcome."""


EVENTS = tuple(name for name, value in vars(Observer).items() if callable(value))
"""Names of all event methods."""


def _raise(error: Exception) -> None:
    raise error


class Observers(Observer):
    """Fan-out to several observers, which are called in order, with positional arguments only.

    Args:
        failed: receives the observers' exceptions. Observers are called from inside server code,
            which must never see or handle them.
    """

    def __init__(
        self, observers: Sequence[Observer] = (), failed: Callable[[Exception], None] = _raise
    ) -> None:
        for name in EVENTS:
            handlers = tuple(
                getattr(item, name)
                for item in observers
                if getattr(type(item), name) is not getattr(Observer, name)
            )
            if handlers:
                setattr(self, name, _call_all(handlers, failed))


def _call_all(
    handlers: tuple[Callable[..., None], ...], failed: Callable[[Exception], None]
) -> Callable[..., None]:
    def notify(*arguments: Any) -> None:
        for handler in handlers:
            try:
                handler(*arguments)
            except Exception as error:  # noqa: BLE001 - passed to `failed`
                failed(error)

    return notify


_moment = struct.Struct("<d").pack
_numbers = struct.Struct("<dQQQQ").pack
_encode = msgspec.msgpack.Encoder().encode


class TraceHash(Observer):
    """Hash of all messages, disk operations, applied entries and client operations.

    Two runs with the same hash behaved identically.
    """

    def __init__(self) -> None:
        self._hash = hashlib.blake2b(digest_size=16)
        self._add = self._hash.update

    @property
    def hex(self) -> str:
        """The hash so far."""
        return self._hash.hexdigest()

    def delivered(self, time: float, source: str, target: str, sent: float, data: bytes) -> None:
        self._add(b"%b%b>%b %b" % (_moment(time), source.encode(), target.encode(), data))

    def wrote(self, time: float, member: str, operation: str, path: str, size: int) -> None:
        self._add(b"%b%b" % (_moment(time), f"{member} {operation} {path} {size}".encode()))

    def applied(self, entry: AppliedEntry) -> None:
        numbers = _numbers(entry.time, entry.index, entry.term, entry.stamp, entry.machine.digest())
        self._add(b"%b%b" % (entry.member.encode(), numbers))

    def invoked(self, time: float, line: Invoke) -> None:
        self._add(_encode(line))

    def completed(self, time: float, line: Result) -> None:
        self._add(_encode(line))
