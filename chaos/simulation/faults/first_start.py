"""A member that loses its data, and is started as at the cluster's beginning.

With `--init` or a second restore, it returns with the incarnation of the voter whose entries it has
lost. It must not vote until it has caught up; see `raftcoord.consensus.raft.late_start`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from chaos.simulation.faults.context import FaultContext, FaultRegistry
from chaos.simulation.faults.data_loss import is_intact
from chaos.simulation.faults.links import cut_off
from chaos.simulation.faults.processes import restart_after

if TYPE_CHECKING:
    from chaos.simulation.cluster.world import World

FAULTS = FaultRegistry()

_POLL = 0.1
_NEVER = 1e6


@FAULTS.register(0)
def repeat_first_start(ctx: FaultContext) -> bool:
    """Wipe a member whose entries only a bare majority holds, then make the leader unavailable.

    The remaining members form a majority but lack acknowledged entries, so they must wait for the
    leader.
    """
    world, rng = ctx.world, ctx.rng
    leader = world.leader()
    if leader is None or not _is_as_founded(world):
        return False
    others = [name for name in sorted(world.members) if name != leader]
    rng.shuffle(others)
    victim, *rest = others
    head_start = rng.uniform(0.05, 0.6)
    away = ctx.duration(1.0, 4.0)
    cut_off(ctx, leader, rest[: len(others) // 2], head_start + away)

    def lose_data() -> None:
        if not _is_as_founded(world):
            return
        _Repetition(ctx, victim)
        if rng.random() < 0.5:
            world.kill(leader)
            restart_after(ctx, leader, away)
        else:
            cut_off(ctx, leader, others, away)

    ctx.after(head_start, lose_data)
    return True


def _is_as_founded(world: World) -> bool:
    """Return whether the first members all run intact, and know that their cluster has begun."""
    known = world.configuration()
    if known is None or world.profile.start == "auto" or world.leaving:
        return False
    if not known.voters == set(known.members) == set(world.members) == _first_members(world):
        return False
    incarnations = {member.incarnation for member in known.members.values()}
    return len(incarnations) == 1 and all(
        member.node is not None
        and member.node.raft.identity.founding
        and member.moves == 0
        and is_intact(member)
        for member in world.members.values()
    )


def _first_members(world: World) -> set[str]:
    return {name for name, host in world.hosts.items() if host.number <= world.profile.members}


class _Repetition:
    """The member's new start, during which the other faults count its data as lost."""

    def __init__(self, ctx: FaultContext, name: str) -> None:
        world = ctx.world
        self._ctx = ctx
        self._member = member = world.hosts[name]
        world.wipe(name)
        self._disk = member.disk
        member.start_as = "init"
        if member.restore is not None:
            member.restore()
        member.damaged = True
        ctx.note(name)
        world.start(name)
        ctx.after(_POLL, self._poll)
        ctx.until(_NEVER, self._is_over)
        if ctx.rng.random() < 0.5:
            ctx.after(ctx.rng.uniform(0.0, 0.6), self._restart)

    def _restart(self) -> None:
        """Check that the abstention survives a crash."""
        world, name = self._ctx.world, self._member.name
        if self._member.disk is self._disk and name in world.alive():
            world.kill(name, power=self._ctx.rng.random() < 0.5)
            restart_after(self._ctx, name, 0.05)

    def _poll(self) -> None:
        if not self._is_over():
            self._ctx.after(_POLL, self._poll)

    def _is_over(self) -> bool:
        """End the fault if the member has caught up, or if an operator would let it join."""
        world, member = self._ctx.world, self._member
        if member.disk is not self._disk:
            return True
        log = None if member.node is None else member.node.core.log
        if log is not None and log[-1][2] and not log.abstains and log.synced >= log.position:
            member.damaged = False
            return True
        if member.name in world.members and set(world.members) != _first_members(world):
            world.wipe(member.name)  # too few of the voters that it knows may be left
            world.start(member.name)
            return True
        return False
