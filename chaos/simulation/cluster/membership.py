"""Tracking of a simulated cluster's committed membership."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from chaos.simulation.observer import AppliedEntry, Observer
from raftcoord.consensus.raft.core import CONFIGURATION, HEADER
from raftcoord.consensus.rules.membership import Configuration, decode_configuration

if TYPE_CHECKING:
    from chaos.simulation.cluster.members import Member

INITIAL_INDEX = 1
"""Log index of a new cluster's initial configuration, which counts as committed."""


class MembershipTracker(Observer):
    """The newest configuration that any member has applied.

    No single member is a reliable source: the most current one may be down, and a paused leader may
    have been deposed.
    """

    def __init__(self, hosts: Mapping[str, Member]) -> None:
        self._hosts = hosts
        self._index = 0
        self._newest: Configuration | None = None
        self._applied = 0
        self._ends: dict[str, tuple[int, Configuration, object]] = {}
        """Member → index, content and disk of the last configuration in its log."""

    def opened(
        self, time: float, member: str, life: int, log: list[tuple[int, int, bytes]]
    ) -> None:
        for index, _, command in log:
            if (
                index == INITIAL_INDEX
                and self._index < INITIAL_INDEX
                and command[:1] == CONFIGURATION
            ):
                self._index, self._newest = index, decode_configuration(command[HEADER:])
        self._ends.pop(member, None)
        for index, term, command in log:
            self.appended(time, member, index, term, command)

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        if command[:1] == CONFIGURATION:
            known = decode_configuration(command[HEADER:])
            self._ends[member] = (index, known, self._hosts[member].disk)

    def cut(self, time: float, member: str, index: int) -> None:
        if self._ends.get(member, (0,))[0] >= index:
            del self._ends[member]

    def applied(self, entry: AppliedEntry) -> None:
        index = entry.index
        self._applied = max(self._applied, index)
        node = self._hosts[entry.member].node
        if entry.payload or index <= self._index or node is None:
            return
        if self._newest is None:  # a restored cluster's first configuration is in its snapshot
            self._index, self._newest = index - 1, node.core.history.at(index - 1)
        stored = node.core.entry_at(index)
        if stored is not None and stored[0][:1] == CONFIGURATION:
            self._index, self._newest = index, decode_configuration(stored[0][HEADER:])

    def committed(self) -> Configuration | None:
        """Return the committed configuration, or None while a newer one may still commit."""
        for name, host in self._hosts.items():
            if host.node is None and self._waits(name, host):
                return None
            history = None if host.node is None else host.node.core.history
            # A configuration restored from a snapshot has the snapshot's index, not its entry's.
            newer = history is not None and history.index > self._index
            if history is not None and newer and history.current != self._newest:
                return None
        return self._newest

    def _waits(self, name: str, host: Member) -> bool:
        """Return whether a stopped member may restart with a different, newer configuration."""
        index, known, disk = self._ends.get(name, (0, None, None))
        return index > self._applied and known != self._newest and disk is host.disk
