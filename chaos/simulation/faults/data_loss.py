"""Limits on permanent data loss.

A cluster tolerates losing the data of a minority of its voters, and no more until those vote again
(Ongaro's dissertation, §3.8 and §4: acknowledged entries are stored on a majority).
"""

from __future__ import annotations

from collections.abc import Set
from typing import TYPE_CHECKING

from chaos.simulation.faults.context import FaultContext
from chaos.simulation.faults.processes import restart_after

if TYPE_CHECKING:
    from chaos.simulation.cluster.members import Member
    from chaos.simulation.cluster.world import World
    from raftcoord.consensus.storage.journal import Journal

MIN_VOTERS = 3
"""Minimum number of voters that must remain after a removal."""


def may_lose(world: World, victim: str) -> bool:
    """Return whether a majority of voters keeps intact data if `victim` loses its own.

    Learners count towards the cluster size: a corrupted learner is promoted too, because the
    corruption is still undetected at that point.

    A voter whose log is still empty has no data to keep: it cannot tell that it has lost none, and
    abstains once it meets a peer; see `raftcoord.consensus.raft.late_start`.
    """
    known = world.configuration()
    if known is None:
        return False
    others = [world.hosts[name] for name in known.voters if name != victim]
    whole = [member for member in others if is_intact(member) and member.has_followed]
    return len(whole) * 2 > len(known.voters | set(world.members))


def is_intact(member: Member) -> bool:
    """Return whether a member has all its data, and so can vote."""
    node = member.node
    if node is None:
        # If it was wiped, we cannot tell whether it has become a voter again.
        return member.start_as == "normal" and not member.damaged
    if node.core.log.abstains or not node.core.is_voter():
        return False
    return not member.damaged


def _has_healed(log: Journal) -> bool:
    """Return whether the corrupted part is durably replaced or obsolete.

    A member killed before that point would find the corruption again.
    """
    return not log.abstains and log.synced >= log.position


def may_leave(world: World, victim: str) -> bool:
    """Return whether `victim` is a voter without which the cluster can run."""
    known = world.configuration()
    return known is not None and victim in known.voters and can_run(world, known.voters - {victim})


def can_run(world: World, voters: Set[str]) -> bool:
    """Return whether there are enough voters, and a majority of them runs with intact data."""
    healthy = [name for name in world.alive() if name in voters and is_intact(world.hosts[name])]
    return len(voters) >= MIN_VOTERS and len(healthy) * 2 > len(voters)


def restart_damaged(ctx: FaultContext, name: str, seconds: float) -> None:
    """Restart a corrupted member after `seconds`, following the documented procedure.

    If the member refuses to start, wipe it and let it rejoin as a learner.
    """
    world = ctx.world
    member = world.hosts[name]
    disk = member.disk

    def restart() -> None:
        if member.disk is disk and name in world.members:
            world.kill(name)
            world.start(name)
            ctx.after(ctx.rng.uniform(0.3, 1.5), poll)

    def poll() -> None:
        if member.disk is not disk or name not in world.members:
            return
        if member.node is not None and _has_healed(member.node.core.log):
            member.damaged = False
        elif member.stopped_for is not None and not world.loop.is_alive(name):
            world.wipe(name)
            restart_after(ctx, name, ctx.rng.uniform(0.05, 1.0))
        else:
            ctx.after(0.5, poll)

    ctx.until(seconds, restart)
