"""The base class of the models, and the entries that they read."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from chaos.simulation.judges.base import Judge
from raftcoord.commands import AnyCommand, Envelope, Reply
from raftcoord.errors import RaftcoordError
from raftcoord.machine.events import Event, RequestId
from raftcoord.machine.machine import Machine

Outcome = Reply | RaftcoordError


class Entry(NamedTuple):
    """One command of the log, as first applied by any member.

    Args:
        time: virtual time in seconds.
        member: the member that applied it.
        number: log index; the commands of a batch share it.
        revision: the command's revision.
        clock: cluster time in ms after the command; deadlines up to it have expired.
        now: the later of `clock` and the entry's timestamp; new leases start at this time.
        envelope: the command with its sender; blank if `command` is None.
        command, reply: None if the entry has no command, or repeats a request id or a key.
        events: events of the command and of the deadlines that fired before it.
        machine: the state after the whole log entry.
        last: whether this is the entry's last command, so that `machine` reflects exactly it.
        backlog: whether the machine may have left expired deadlines to the next entry.
    """

    time: float
    member: str
    number: int
    revision: int
    term: int
    clock: int
    now: int
    envelope: Envelope
    command: AnyCommand | None
    reply: Outcome | None
    events: tuple[Event, ...]
    machine: Machine
    last: bool
    backlog: bool


class Model(Judge):
    """Model of one subject. It can also observe the events of a simulation."""

    def start_from(self, machine: Machine) -> None:
        """Adopt this subject's part of a restored cluster's initial state."""

    def read(self, entry: Entry) -> None:
        """Check the next command and update the model.

        Raises Violation. `Models` adds the entry's number to its text.
        """
        raise NotImplementedError


def request_of(sender: Any) -> RequestId:
    """Return the request id of an envelope, or the one that a `CancelAcquire` names."""
    return RequestId(sender.gateway, sender.boot, sender.seq)


def completed_requests(events: tuple[Event, ...]) -> Iterator[tuple[RequestId, str, Outcome]]:
    """Yield (request, lock, final reply) for each acquire that the events grant or fail."""
    for event in events:
        if event.kind in ("lock.granted", "lock.all-granted", "lock.wait-ended"):
            data = event.data
            outcome = data.error if event.kind == "lock.wait-ended" else data.reply
            for request in data.requests:
                yield request, event.key, outcome
