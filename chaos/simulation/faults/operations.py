"""Operator actions: snapshots, leadership transfers, membership, limits, upgrades and moves."""

from __future__ import annotations

from functools import partial

from chaos.simulation.cluster.builds import NEW, OLD
from chaos.simulation.faults.context import FaultContext, FaultRegistry
from chaos.simulation.faults.data_loss import may_leave
from chaos.simulation.faults.processes import restart, restart_after
from chaos.simulation.violation import Violation
from raftcoord.commands import Levels, SetBudget
from raftcoord.consensus.node import Node
from raftcoord.machine.budget import HISTORY, MEMORY

FAULTS = FaultRegistry()


@FAULTS.register(3)
def snapshot(ctx: FaultContext) -> bool:
    """Make one member take a snapshot."""
    name = ctx.running()
    if name is None:
        return False
    take_snapshot(ctx, name)
    ctx.note(name)
    return True


def take_snapshot(ctx: FaultContext, name: str) -> None:
    """Make a running member take a snapshot."""
    loop, node = ctx.world.loop, ctx.world.hosts[name].node
    assert node is not None
    with loop.host(name):
        loop.call_soon(node.raft.snapshotter.take_snapshot)


@FAULTS.register(3)
def transfer(ctx: FaultContext) -> bool:
    """Transfer leadership to a random other member, or to the leader's choice."""
    world, leader = ctx.world, ctx.world.leader()
    node = None if leader is None else world.hosts[leader].node
    others = [name for name in sorted(world.members) if name != leader]
    if leader is None or node is None or leader not in world.alive() or not others:
        return False
    target = ctx.rng.choice([*others, None])
    with world.loop.host(leader):
        world.loop.call_soon(_transfer, node, target)
    ctx.note(f"{leader} to {target or 'any'}")
    return True


def _transfer(node: Node, target: str | None) -> None:
    """Start a transfer. Raises Violation if the leader itself picks a silent follower."""
    core, refusals = node.core, list[bool]()
    node.transfer(target, refusals.append)
    if target is None and not refusals and node.raft.handover.transfer is not None:
        chosen = node.raft.handover.transfer.target
        if core.now() - core.followers[chosen].heard_at > core.settings.election_max:
            raise Violation("liveness", f"{core.me} hands over to {chosen}, which is silent")


@FAULTS.register(3)
def add_member(ctx: FaultContext) -> bool:
    """Add an empty spare as a learner, to be promoted once it has caught up."""
    spares = sorted(ctx.world.spares)
    if not spares:
        return False
    name = ctx.rng.choice(spares)
    ctx.note(name)
    return ctx.world.add(name)


@FAULTS.register(2)
def remove_member(ctx: FaultContext) -> bool:
    """Remove a member, stop its process and delete its data."""
    return _remove(ctx, ctx.member())


@FAULTS.register(2)
def remove_leader(ctx: FaultContext) -> bool:
    leader = ctx.world.leader()
    return leader is not None and _remove(ctx, leader)


@FAULTS.register(2)
def replace_member(ctx: FaultContext) -> bool:
    """Remove a member and add an empty host, possibly the same one."""
    world, rng = ctx.world, ctx.rng
    name = ctx.member()
    if not _remove(ctx, name):
        return False
    pause = rng.uniform(0.1, 2.0)

    def fill(left: int) -> None:
        spares = sorted(world.spares)
        if name not in world.members and spares:
            world.add(rng.choice(spares))
        elif left:
            ctx.after(pause, fill, left - 1)

    ctx.after(pause, fill, 5)
    return True


def _remove(ctx: FaultContext, name: str) -> bool:
    if not may_leave(ctx.world, name):
        return False
    ctx.note(name)
    return ctx.world.remove(name, partial(may_leave, ctx.world, name))


@FAULTS.register(0)
def low_budget(ctx: FaultContext) -> bool:
    """Set the budget or a feature's limit close to its use, and remove the other limits."""
    world, rng, leader = ctx.world, ctx.rng, ctx.world.leader()
    machine = None if leader is None else world.hosts[leader].machine
    if machine is None:
        return False
    names = machine.budget.names
    name = rng.choice((MEMORY, rng.choice(names)))
    sizes = {MEMORY: machine.budget.used, HISTORY: machine.key_store.history.size}
    used = (sizes | {usage.name: usage.used for usage in machine.budget.usage()})[name]
    limit = round(used * rng.uniform(0.7, 1.6)) + 1
    ctx.note(f"{name} to {limit} bytes, of which {used} are used")
    shrink = rng.random() < 0.5
    world.may_shrink |= shrink
    return world.submit(SetBudget(dict.fromkeys(names) | {name: limit}, shrink))


_GRACEFUL_SHARE = 0.7
"""Share of upgrades that use SIGTERM instead of SIGKILL."""


@FAULTS.register(0)
def upgrade(ctx: FaultContext) -> bool:
    """Restart one old node with the new build."""
    world = ctx.world
    old = [name for name, member in world.members.items() if member.levels is OLD]
    return bool(old) and _switch_build(ctx, ctx.rng.choice(sorted(old)), NEW)


@FAULTS.register(0)
def downgrade(ctx: FaultContext) -> bool:
    """Restart one new node with the old build.

    It works if other old nodes remain, and exits as too old if the feature level has risen.
    """
    world = ctx.world
    new = [name for name, member in world.members.items() if member.levels is NEW]
    return bool(new) and _switch_build(ctx, ctx.rng.choice(sorted(new)), OLD)


def _switch_build(ctx: FaultContext, name: str, levels: Levels) -> bool:
    world, rng = ctx.world, ctx.rng
    if name not in world.alive():
        return False
    down = rng.uniform(0.05, 1.0)
    ctx.note(f"{name} to level {levels.highest}")
    world.hosts[name].levels = levels
    restart(ctx, name, down, graceful=rng.random() < _GRACEFUL_SHARE)
    return True


@FAULTS.register(0)
def move(ctx: FaultContext) -> bool:
    """Restart one member at a new address.

    All configuration files get the new address, but running processes have read the old one.
    """
    return _move(ctx, [ctx.member()])


@FAULTS.register(0)
def move_all(ctx: FaultContext) -> bool:
    """Restart all members at new addresses, so that every address in the log is stale."""
    return _move(ctx, sorted(ctx.world.members))


def _move(ctx: FaultContext, names: list[str]) -> bool:
    for name in names:
        ctx.world.kill(name)
    for name in names:
        ctx.world.hosts[name].moves += 1
        restart_after(ctx, name, ctx.rng.uniform(0.05, 1.5))
    ctx.note(" ".join(names))
    return True
