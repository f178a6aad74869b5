"""Membership changes one voter at a time, and snapshots record the right membership.

A leader appends a configuration only after the previous one and an entry of its own term are
committed; consecutive configurations differ by at most one voter (Ongaro's dissertation, §4.1, and
"bug in single-server membership changes", raft-dev, 10 July 2015). A snapshot holds the
configuration as of its last entry (§5.2).
"""

from __future__ import annotations

from typing import Any, cast

from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.judges.safety.membership import format_members
from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation
from raftcoord.consensus.raft.core import CONFIGURATION
from raftcoord.consensus.rules.membership import Configuration, decode_configuration
from raftcoord.consensus.storage.snapshot_file import Reader
from raftcoord.errors import DataDamaged

SAFETY = "state machine safety"
CLUSTER = "simulated"
"""The name of every simulated cluster."""

_EntryId = tuple[int, int]
"""Index and term of an entry."""


class Configurations(Observer):
    """Tracker of the configurations in each member's log and snapshots.

    Args:
        logs: must receive each event before this judge.
    """

    def __init__(self, logs: Logs) -> None:
        self._logs = logs
        self._world: Any = None
        self._held: dict[str, list[_EntryId]] = {}
        self._begins: dict[str, int] = {}

    def began(self, world: Any) -> None:
        self._world = world

    def opened(
        self, time: float, member: str, life: int, log: list[tuple[int, int, bytes]]
    ) -> None:
        self._held[member] = [entry[:2] for entry in log if entry[:2] in self._logs.configurations]
        self._begins[member] = log[0][0] if log else 0

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self._held.pop(member, None)

    def cut(self, time: float, member: str, index: int) -> None:
        held = self._held.get(member)
        while held and held[-1][0] >= index:
            held.pop()

    def reset(self, time: float, member: str, index: int, term: int, kept: bool) -> None:
        held = self._held.get(member, ())
        self._held[member] = [at for at in held if kept and at[0] > index]
        self._begins[member] = index

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        if command[:1] != CONFIGURATION:
            return
        first = self._logs.first_led(member)
        if first is not None:
            self._check_change(member, (index, term), first)
        self._held.setdefault(member, []).append((index, term))

    def _check_change(self, member: str, at: _EntryId, first: _EntryId) -> None:
        index = at[0]
        leads = f"{member} leads term {first[1]} and appends the configuration {index}"
        commit = self._world.hosts[member].node.core.commit
        if commit < first[0]:
            text = f"{leads} with {commit} committed: its own first entry, {first[0]}, is not"
            raise Violation(SAFETY, text)
        before = self._before(member)
        if before is None:
            return
        if commit < before[0]:
            text = f"{leads} with {commit} committed: the one before it, {before[0]}, is not"
            raise Violation(SAFETY, text)
        known = self._logs.configurations
        if len(_voter_incarnations(known[before]) ^ _voter_incarnations(known[at])) > 1:
            new, old = format_members(known[at]), format_members(known[before])
            text = f"{leads} of {new}; {before[0]} has {old}"
            raise Violation(SAFETY, text)

    def _before(self, member: str) -> _EntryId | None:
        """Return the last configuration in a member's log, or else that of its snapshot."""
        held = self._held.get(member)
        return held[-1] if held else self._applied(self._begins.get(member, 0))

    def _applied(self, index: int) -> _EntryId | None:
        """Return the last applied configuration entry up to this index."""
        known = (at for at in self._logs.configurations if at[0] <= index)
        return max((at for at in known if self._logs.is_applied(*at)), default=None)

    def wrote(self, time: float, member: str, operation: str, path: str, size: int) -> None:
        if operation != "rename" or not path.endswith(".snap"):
            return
        held = _in_snapshot(self._world.hosts[member].disk.content(path), path)
        if held is None:
            return
        index, configuration = held
        at = self._applied(index)
        if at is not None and configuration != self._logs.configurations[at]:
            text = (
                f"{member} has a snapshot of entry {index} that says"
                f" {format_members(configuration)};"
                f" entry {at[0]} says {format_members(self._logs.configurations[at])}"
            )
            raise Violation(SAFETY, text)


def _voter_incarnations(configuration: Configuration) -> set[tuple[str, int]]:
    """Return the voters as (name, incarnation): a wiped member is a different voter."""
    return {
        (name, member.incarnation) for name, member in configuration.members.items() if member.voter
    }


class _Content:
    """Read-only file that bypasses the disk, which may have a read fault pending."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def read(self, offset: int, size: int) -> bytes:
        return self._data[offset : offset + size]


def _in_snapshot(data: bytes, path: str) -> tuple[int, Configuration] | None:
    """Return a snapshot's last index and configuration, or None if it is corrupted."""
    reader = Reader(lambda _: cast("Any", _Content(data)), path)
    try:
        meta = reader.meta(CLUSTER)
    except DataDamaged:
        return None
    return meta.index, decode_configuration(meta.configuration)
