"""Behaviour with full and hanging disks.

If the leader's disk or a majority of disks is full, the leader appends only client commands that
may free space: others could not commit and would accumulate in memory. A leader whose disk is full
or hangs transfers leadership to a healthy majority. A node whose disk hangs is not ready.
"""

from __future__ import annotations

from typing import Any

from chaos.simulation.cluster.allowances import HANG_NOTICE
from chaos.simulation.cluster.health import is_working
from chaos.simulation.cluster.world import TICK
from chaos.simulation.judges.base import BOUNDS, LIVENESS, Judge
from chaos.simulation.violation import Violation
from raftcoord.consensus.raft.core import HEADER, LEADER, REGULAR
from raftcoord.consensus.transport.peers import peer_node

TRANSFER_TIMEOUT = 2.0
"""Virtual seconds (twenty heartbeats) within which a full leader must transfer leadership."""
REPORT_DELAY = 0.3
"""Virtual seconds after which a follower's messages reflect its full disk, given a healthy link and
disk.
"""


class FullDisks(Judge):
    """Tracker of how long a leader's disk, or a majority of disks, has been full."""

    def __init__(self) -> None:
        self._could: dict[tuple[str, int], float] = {}
        self._most: dict[str, float] = {}
        self._rolled_at = -1.0
        self._paused_at: dict[str, float] = {}

    def fault(self, time: float, name: str, detail: str) -> None:
        self._note_pauses(time)
        self._forget()

    def started(self, time: float, member: str, life: int) -> None:
        self._forget()

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self._forget()

    def _note_pauses(self, time: float) -> None:
        for name, member in self.world.members.items():
            if member.paused:
                self._paused_at[name] = time

    def _forget(self) -> None:
        self._could.clear()
        self._most.clear()

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        for name in list(self._most):
            # A follower that briefly had space fills it again by appending.
            if not _full_majority(self.world, name):
                del self._most[name]
        if command[:1] != REGULAR or not self.leads(member, term):
            return
        core = self.world.hosts[member].node.core
        if index == core.log.first_in_file:
            self._rolled_at = time  # the leader learns only now that the next file has no space
        if core.settings.advance is not None and command[HEADER:] == core.settings.advance(term):
            return
        if core.settings.may_free_space(command[HEADER:]):
            return
        if core.log.full and time != self._rolled_at:
            text = f"the disk of {member} is full, and as leader it appends entry {index}"
            raise Violation(BOUNDS, text)
        since = self._most.get(member)
        if since is not None and _knows(self.world, member, time - since - REPORT_DELAY):
            text = f"most disks have been full since {since:.3f}, and {member} as leader appends"
            raise Violation(BOUNDS, f"{text} entry {index}")

    def tick(self, time: float, world: Any) -> None:
        self._note_pauses(time)
        could, most = dict[tuple[str, int], float](), dict[str, float]()
        for name, member in world.members.items():
            self._check_readiness(time, member)
            if member.node is None or member.node.core.role != LEADER:
                continue
            core = member.node.core
            if _full_majority(world, name):
                most[name] = self._most.get(name, time)
            if (core.log.full or core.disk_hangs) and _can_transfer(world, name, core):
                could[name, core.term] = since = self._could.get((name, core.term), time)
                if time - since > TRANSFER_TIMEOUT:
                    text = f"the disk of {name} is unusable since {since:.3f}, but it still leads"
                    raise Violation(LIVENESS, f"{text} although others have space")
        self._could, self._most = could, most

    def _check_readiness(self, time: float, member: Any) -> None:
        if member.node is None or member.paused or not self.world.clocks_honest:
            return
        # A paused process counts no time, and has resumed within a tick of being seen so.
        resumed_at = self._paused_at.get(member.name, 0.0) + TICK
        since = max(min(member.env.hung_since.values(), default=time), resumed_at)
        if time - since > HANG_NOTICE and not member.stopping and member.node.status().ready:
            text = f"a call to the disk of {member.name} has hung since {since:.3f}"
            raise Violation(LIVENESS, f"{text}, but the node reports that it is ready")


def _full_majority(world: Any, leader: str) -> list[str]:
    """Return the otherwise healthy voters with full disks if they are a majority, else []."""
    if not _is_healthy(world, leader) or not world.clocks_honest:
        return []
    voters = world.members[leader].node.core.voters
    full = [n for n in voters if _is_healthy(world, n) and world.members[n].node.core.log.full]
    return full if 2 * len(full) > len(voters) else []


def _knows(world: Any, leader: str, seconds: float) -> bool:
    """Return whether the leader heard from every full voter in the last `seconds`."""
    core = world.members[leader].node.core
    full = _full_majority(world, leader)
    return bool(full) and all(
        core.now() - core.followers[name].heard_at < seconds for name in full if name != leader
    )


def _can_transfer(world: Any, leader: str, core: Any) -> bool:
    """Return whether a healthy majority has space and one of them is fully caught up."""
    if not is_working(world, leader) or not world.clocks_honest:
        return False
    well = [
        name
        for name in core.voters
        if name != leader
        and _is_healthy(world, name)
        and not world.members[name].node.core.log.full
    ]
    return 2 * len(well) > len(core.voters) and any(
        world.members[name].node.core.last() == core.last() and core.vote_counts(peer_node(name))
        for name in well
    )


def _is_healthy(world: Any, name: str) -> bool:
    """Return whether the member is working, its disk is not stalled, and its log is whole."""
    member = world.members.get(name)
    return is_working(world, name) and not (member.env.is_stalled or member.node.core.log.abstains)
