"""Limits on permanent data loss.

A cluster tolerates losing the data of a minority of its voters, and no more until those vote again
(Ongaro's dissertation, §3.8 and §4: acknowledged entries are stored on a majority).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from chaos.simulation.faults.context import FaultContext
from chaos.simulation.faults.processes import restart_after

if TYPE_CHECKING:
    from chaos.simulation.cluster.members import Member
    from chaos.simulation.cluster.world import World
    from raftcoord.consensus.storage.journal import Journal


def may_lose(world: World, victim: str) -> bool:
    """Return whether a majority of voters keeps intact data if `victim` loses its own.

    Learners count towards the cluster size: a corrupted learner is promoted too, because the
    corruption is still undetected at that point.
    """
    known = world.configuration()
    if known is None:
        return False
    whole = [name for name in known.voters if name != victim and _is_intact(world.hosts[name])]
    return len(whole) * 2 > len(known.voters | set(world.members))


def _is_intact(member: Member) -> bool:
    node = member.node
    if node is None:
        # If it was wiped, we cannot tell whether it has become a voter again.
        return member.start_as == "normal" and not member.damaged
    if node.core.log.tail_cut or not node.core.is_voter():
        return False
    return not member.damaged


def _has_healed(log: Journal) -> bool:
    """Return whether the corrupted part is durably replaced or obsolete.

    A member killed before that point would find the corruption again.
    """
    return not log.tail_cut and log.synced >= log.position


def may_leave(world: World, victim: str) -> bool:
    """Return whether a running majority with intact data remains without `victim`."""
    known = world.configuration()
    if known is None or victim not in known.voters or len(known.voters) <= 3:
        return False
    rest = [name for name in known.voters if name != victim]
    alive = world.alive()
    healthy = [name for name in rest if name in alive and _is_intact(world.hosts[name])]
    return len(healthy) * 2 > len(rest)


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
