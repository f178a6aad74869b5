"""Behaviour with full disks.

If the leader's disk or a majority of disks is full, the leader appends no client commands: they
could not commit and would accumulate in memory. A full leader transfers leadership if a healthy
voter has space.
"""

from __future__ import annotations

from typing import Any

from chaos.simulation.judges.service.liveness import is_reachable
from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation
from raftcoord.consensus.raft.core import HEADER, LEADER, REGULAR
from raftcoord.consensus.transport.peers import peer_node

BOUNDS = "bounds"
LIVENESS = "liveness"
TRANSFER_TIMEOUT = 2.0
"""Virtual seconds (twenty heartbeats) within which a full leader must transfer leadership."""
REPORT_DELAY = 0.3
"""Virtual seconds after which a follower's messages reflect its full disk, given a healthy link and
disk.
"""


class FullDisks(Observer):
    """Tracker of how long a leader's disk, or a majority of disks, has been full."""

    def __init__(self) -> None:
        self._world: Any = None
        self._could: dict[tuple[str, int], float] = {}
        self._most: dict[str, float] = {}

    def began(self, world: Any) -> None:
        self._world = world

    def fault(self, time: float, name: str, detail: str) -> None:
        self._forget()

    def started(self, time: float, member: str, life: int) -> None:
        self._forget()

    def stopped(self, time: float, member: str, life: int, why: str) -> None:
        self._forget()

    def _forget(self) -> None:
        self._could.clear()
        self._most.clear()

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        for name in list(self._most):
            # A follower that briefly had space fills it again by appending.
            if not _full_majority(self._world, name):
                del self._most[name]
        node = self._world.hosts[member].node
        if node is None or command[:1] != REGULAR or node.core.role != LEADER:
            return
        core = node.core
        advance = core.settings.advance
        if term != core.term or (advance is not None and command[HEADER:] == advance(term)):
            return
        if core.log.full:
            text = f"the disk of {member} is full, and as leader it appends entry {index}"
            raise Violation(BOUNDS, text)
        since = self._most.get(member)
        if since is not None and _knows(self._world, member, time - since - REPORT_DELAY):
            text = (
                f"{member} leads, most disks have been full since {since:.3f}, and it appends entry"
            )
            raise Violation(BOUNDS, f"{text} {index}")

    def tick(self, time: float, world: Any) -> None:
        could, most = dict[tuple[str, int], float](), dict[str, float]()
        for name, member in world.members.items():
            if member.node is None or member.node.core.role != LEADER:
                continue
            core = member.node.core
            if _full_majority(world, name):
                most[name] = self._most.get(name, time)
            if core.log.full and _can_transfer(world, name, core):
                could[name, core.term] = since = self._could.get((name, core.term), time)
                if time - since > TRANSFER_TIMEOUT:
                    text = f"the disk of {name} has been full since {since:.3f}, but it still leads"
                    raise Violation(LIVENESS, f"{text} although others have space")
        self._could, self._most = could, most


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
    if not _is_healthy(world, leader) or not world.clocks_honest:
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
    """Return whether the member is a running voter with healthy links and a fast disk."""
    if not is_reachable(world, name):
        return False
    member = world.members[name]
    core, env = member.node.core, member.env
    fast = env.sync == world.sync and not env.is_stalled
    return fast and core.is_voter() and not core.log.tail_cut and member.disk.hook is None
