"""Wrapping a command in a log entry, and applying that entry one step at a time."""

from collections.abc import Iterator

from raftcoord.commands import AnyCommand, Envelope, encode
from raftcoord.machine import Machine
from tests.machine.logs import Entry


def entry_of(machine: Machine, command: AnyCommand) -> Entry:
    index = machine.applied + 1
    return index, 1, machine.clock, encode(Envelope("n1", 1, index, index, "", command))


def pauses(machine: Machine, entry: Entry) -> Iterator[None]:
    """Apply an entry, and yield at each of its steps."""
    while machine.apply_slice(*entry, lambda: True) is None:
        yield
