"""Feature levels: an old build never finds an unsupported command in the log.

- No entry needs a higher level than the log's, except the cluster's first command.
- No client's command is in the log below the lowest level that serves.
- Above that level and the first command's, the level rises only as far as every member supports.
  It gets there in a healthy cluster.
- A node exits as too old only if the log's level exceeds its own.

A member may be downgraded just after reporting its new build. The leader may still rely on that
report; the downgraded member then exits as too old.
"""

from __future__ import annotations

from typing import Any

from chaos.simulation.cluster import allowances
from chaos.simulation.cluster.builds import NEW, TOO_OLD
from chaos.simulation.judges.base import LEVELS, Judge
from chaos.simulation.violation import Violation
from raftcoord.commands import Batch, FoundCluster, OpenSession, RaiseLevel, decode, level_of
from raftcoord.consensus.raft.core import HEADER, REGULAR


class FeatureLevels(Judge):
    """Tracker of the level that each member supports now and supported recently."""

    def __init__(self) -> None:
        self._ended: dict[str, tuple[float, int]] = {}
        self._risen = 0
        self._founded_at = 0
        self._raises: dict[tuple[int, int], int] = {}

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        known = self.world.hosts[member].runs.highest
        if TOO_OLD in why and known >= self._risen:
            text = f"{member} supports feature level {known}, which no log exceeds, but exits"
            raise Violation(LEVELS, f"{text}: {why}")
        at, before = self._ended.get(member, (0.0, 0))
        is_recent = time - at < allowances.level_report(self.world)
        self._ended[member] = (time, max(known, before) if is_recent else known)

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        node = self.world.hosts[member].node
        if command[:1] != REGULAR or not self.leads(member, term):
            return
        payload, level = command[HEADER:], self._level_of(node)
        needed = level_of(payload)
        if level < NEW.highest and self.world.profile.old and _has_new_field(payload):
            needed = NEW.highest
        if needed <= level and level >= NEW.lowest_served:
            return
        says = f"{member} leads a log of feature level {level} and appends entry {index}"
        kind = type(decode(payload, NEW).command)
        if kind is FoundCluster:
            if any(one[:1] == REGULAR and 0 < at < index for one, at, _ in node.core.entries):
                raise Violation(LEVELS, f"{says}, which founds a cluster that has commands")
            self._risen = max(self._risen, needed)
            self._founded_at = max(self._founded_at, needed)
            return
        if kind is not RaiseLevel:
            raise Violation(LEVELS, f"{says}, which needs {max(needed, NEW.lowest_served)}")
        for name in sorted(node.core.history.current.members):
            if max(self._knew(time, name), NEW.lowest_served, self._founded_at) < needed:
                text = f"{says}, which raises it to {needed}: {name} lacks support"
                raise Violation(LEVELS, text)
        self._risen = max(self._risen, needed)
        self._raises[index, term] = needed

    def _level_of(self, node: Any) -> int:
        """Return the level committed in a leader's log, which it may not have applied yet."""
        core = node.core
        committed = [
            level
            for (index, term), level in self._raises.items()
            if index <= core.commit and core.term_at(index) == term
        ]
        return max([int(node.machine.level), *committed])

    def _knew(self, time: float, member: str) -> int:
        """Return the highest level of the member's current and recently stopped processes."""
        host = self.world.hosts[member]
        at, known = self._ended.get(member, (0.0, 0))
        recent = known if time - at < allowances.level_report(self.world) else 0
        return max(recent, host.runs.highest if self.world.loop.is_alive(member) else 0)

    def ended(self, time: float, world: Any) -> None:
        known = min(member.runs.highest for member in world.members.values())
        for name, member in world.members.items():
            if member.machine.level != known:
                text = f"every member supports feature level {known}, and {name} has a log of level"
                raise Violation(LEVELS, f"{text} {member.machine.level}")


def _has_new_field(payload: bytes) -> bool:
    """Return whether an entry uses the new build's field, whichever level it declares."""
    envelope = decode(payload, NEW)
    singles = envelope.split() if isinstance(envelope.command, Batch) else [envelope]
    return any(isinstance(it.command, OpenSession) and it.command.meta for it in singles)
