"""Feature levels: an old build never meets in the log what it does not know.

Nothing is appended that needs more than the log's level, and that rises only to what every member
knows. Nobody says that it is too old for less. Once all of them know a level and are left alone,
the log has it.

A member may be put back to its older build while the others are told of the new one: who answered
within the last second and a half counts as it was then, and the old build says that it is too old.
"""

from __future__ import annotations

from typing import Any

from chaos.simulation.builds import NEW
from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation
from raftcoord.commands import RaiseLevel, decode, level_of
from raftcoord.consensus.raft.core import HEADER, LEADER, REGULAR

SAFETY = "feature levels"
TOO_OLD = "upgrade this node"
"""What a node says that does not know the level of the log."""
HEARD = 1.5
"""Virtual seconds for which a leader may count on what a member said when it answered last."""


class Levels(Observer):
    """How far each member's build knows the levels, now and a moment ago."""

    def __init__(self) -> None:
        self._world: Any = None
        self._ended: dict[str, tuple[float, int]] = {}
        self._risen = 0
        self._raises: dict[tuple[int, int], int] = {}

    def began(self, world: Any) -> None:
        self._world = world

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        known = self._world.hosts[member].runs.highest
        if TOO_OLD in why and known >= self._risen:
            text = f"{member} knows feature level {known}, no log has a higher one, and it says"
            raise Violation(SAFETY, f"{text}: {why}")
        at, before = self._ended.get(member, (0.0, 0))
        self._ended[member] = (time, max(known, before) if time - at < HEARD else known)

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        node = self._world.hosts[member].node
        if node is None or command[:1] != REGULAR or node.raft.role != LEADER:
            return
        if term != node.raft.term:
            return
        payload, level = command[HEADER:], self._level_of(node)
        needed = level_of(payload)
        if needed <= level:
            return
        says = f"{member} leads a log of feature level {level} and appends entry {index}"
        if type(decode(payload, NEW).command) is not RaiseLevel:
            raise Violation(SAFETY, f"{says}, which needs {needed}")
        for name in sorted(node.raft.history.current.members):
            if self._knew(time, name) < needed:
                raise Violation(SAFETY, f"{says}, which raises it to {needed}: {name} knows less")
        self._risen = max(self._risen, needed)
        self._raises[index, term] = needed

    def _level_of(self, node: Any) -> int:
        """Of what is committed in a leader's log, which its machine may not have applied yet."""
        raft = node.raft
        committed = [
            level
            for (index, term), level in self._raises.items()
            if index <= raft.commit and raft.term_at(index) == term
        ]
        return max([int(node.machine.level), *committed])

    def _knew(self, time: float, member: str) -> int:
        """The highest level that a process of this member, alive a moment ago, knew."""
        host = self._world.hosts[member]
        at, known = self._ended.get(member, (0.0, 0))
        recent = known if time - at < HEARD else 0
        return max(recent, host.runs.highest if self._world.loop.is_alive(member) else 0)

    def ended(self, time: float, world: Any) -> None:
        known = min(member.runs.highest for member in world.members.values())
        for name, member in world.members.items():
            if member.machine.level != known:
                text = f"every member knows feature level {known}, and {name} has a log of level"
                raise Violation(SAFETY, f"{text} {member.machine.level}")
