"""A leader keeps the entries after a snapshot that it sends, if it has the space.

Otherwise a follower needs the next snapshot as soon as it has installed one, and under steady load
never catches up.
"""

from __future__ import annotations

from typing import Any

from chaos.simulation.judges.base import LIVENESS, Judge
from chaos.simulation.violation import Violation
from raftcoord.consensus.raft.retention import SILENCE


class Retention(Judge):
    """Check of the leader's log whenever a follower installs a snapshot."""

    def __init__(self) -> None:
        self._excused_terms: set[int] = set()

    def fault(self, time: float, name: str, detail: str) -> None:
        self.tick(time, self.world)

    def tick(self, time: float, world: Any) -> None:
        """Excuse the terms in which space was short, or a follower was silent for long."""
        cores = [member.node.core for member in world.members.values() if member.node is not None]
        is_short = any(member.disk.capacity is not None for member in world.members.values())
        for core in cores:
            if self.leads(core.me, core.term) and any(
                is_short or it.outrun or it.full or core.now() - it.heard_at > SILENCE / 2
                for it in core.followers.values()
            ):
                self._excused_terms.add(core.term)

    def reset(self, time: float, member: str, index: int, term: int, kept: bool) -> None:
        self.tick(time, self.world)
        leader = self.world.leader()
        if leader is None:
            return
        core = self.world.hosts[leader].node.core
        follower, first = core.followers.get(member), core.entries[0][1]
        if follower is None or follower.catches_up_from != index:
            return
        # A follower keeps the later entries that it has acknowledged, and needs only those after.
        if first > max(index, follower.match_index) and core.term not in self._excused_terms:
            text = f"{member} installs entry {index}, but the log of {leader} begins at {first}"
            raise Violation(LIVENESS, text)
