"""Membership changes one voter at a time, and members and snapshots use the right configuration.

A leader appends a configuration only after the previous one and an entry of its own term are
committed; consecutive configurations differ by at most one voter (Ongaro's dissertation, §4.1, and
"bug in single-server membership changes", raft-dev, 10 July 2015). A member uses the configuration
in its log (§4.1), and a snapshot holds the one as of its last entry (§5.2).
"""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from chaos.simulation.judges.base import SAFETY, Judge
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.violation import Violation
from raftcoord.consensus.raft.core import CONFIGURATION
from raftcoord.consensus.rules.membership import Configuration, decode_configuration
from raftcoord.consensus.storage.snapshot_file import Reader
from raftcoord.errors import DataDamaged

CLUSTER = "simulated"
"""The name of every simulated cluster."""


class Configurations(Judge):
    """Check of the configurations. `logs` must receive each event before this judge."""

    def __init__(self, logs: Logs) -> None:
        self._logs = logs

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        first = self._logs.first_led(member) if command[:1] == CONFIGURATION else None
        if first is None:
            return
        commit = self.world.hosts[member].node.core.commit
        text = f"{member} leads term {term} and appends configuration {index}"
        if commit < first[0]:
            raise Violation(SAFETY, f"{text} before its own first entry, {first[0]}, is committed")
        before = self._logs.configuration_before(member, index)
        if before is None:
            return
        if commit < before[0]:
            raise Violation(SAFETY, f"{text} before the previous one, {before[0]}, is committed")
        old, new = self._logs.configurations[before], self._logs.configurations[index, term]
        if len(_voters(old) ^ _voters(new)) > 1:
            raise Violation(SAFETY, f"{text} of {_format(new)}; {before[0]} has {_format(old)}")

    def tick(self, time: float, world: Any) -> None:
        for name, host in world.members.items():
            if host.node is not None:
                core = host.node.core
                self._compare(name, core.applied, core.history.at(core.applied))

    def wrote(self, time: float, member: str, operation: str, path: str, size: int) -> None:
        if operation != "rename" or not path.endswith(".snap"):
            return
        # Bypass the disk, which may have a read fault pending.
        data = self.world.hosts[member].disk.content(path)
        file: Any = SimpleNamespace(read=lambda offset, length: data[offset : offset + length])
        try:
            meta = Reader(lambda _: file, path).meta(CLUSTER)
        except DataDamaged:
            return
        held = decode_configuration(meta.configuration)
        self._compare(f"a snapshot of {member}", meta.index, held)

    def _compare(self, user: str, index: int, held: Configuration) -> None:
        """Check the configuration that a member or snapshot has at an applied index."""
        at = self._logs.applied_configuration(index)
        if at is not None and held != (expected := self._logs.configurations[at]):
            text = f"{user} has the members {_format(held)} at entry {index}"
            raise Violation(SAFETY, f"{text}; entry {at[0]} says {_format(expected)}")


def _voters(configuration: Configuration) -> set[tuple[str, int]]:
    """Return the voters as (name, incarnation): a wiped member is a different voter."""
    return {(name, one.incarnation) for name, one in configuration.members.items() if one.voter}


def _format(configuration: Configuration) -> str:
    return ", ".join(
        f"{name}#{member.incarnation:x}{'' if member.voter else ' (learner)'}"
        for name, member in configuration.members.items()
    )
