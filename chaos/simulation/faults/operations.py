"""Operator actions: snapshots, leadership transfers, membership changes, upgrades and moves."""

from __future__ import annotations

from functools import partial

from chaos.simulation.cluster.builds import NEW, OLD
from chaos.simulation.faults.context import Act, Catalogue
from chaos.simulation.faults.data_loss import may_leave
from chaos.simulation.faults.processes import come_back
from raftcoord.commands import Levels

FAULTS = Catalogue()


@FAULTS.of(3)
def snapshot(act: Act) -> bool:
    """Make one member take a snapshot."""
    world, name = act.world, act.running()
    node = None if name is None else world.hosts[name].node
    if name is None or node is None:
        return False
    with world.loop.host(name):
        world.loop.call_soon(node.raft.take_snapshot)
    act.note(name)
    return True


@FAULTS.of(3)
def transfer(act: Act) -> bool:
    """Transfer leadership to a random other member."""
    world, leader = act.world, act.world.leader()
    node = None if leader is None else world.hosts[leader].node
    others = [name for name in sorted(world.members) if name != leader]
    if leader is None or node is None or leader not in world.alive() or not others:
        return False
    target = act.rng.choice(others)
    with world.loop.host(leader):
        world.loop.call_soon(node.transfer, target, lambda _: None)
    act.note(f"{leader} to {target}")
    return True


@FAULTS.of(3)
def add_member(act: Act) -> bool:
    """Add an empty spare as a learner, to be promoted once it has caught up."""
    spares = sorted(act.world.spares)
    if not spares:
        return False
    name = act.rng.choice(spares)
    act.note(name)
    return act.world.add(name)


@FAULTS.of(2)
def remove_member(act: Act) -> bool:
    """Remove a member, stop its process and delete its data."""
    return _remove(act, act.member())


@FAULTS.of(2)
def remove_leader(act: Act) -> bool:
    leader = act.world.leader()
    return leader is not None and _remove(act, leader)


@FAULTS.of(2)
def replace_member(act: Act) -> bool:
    """Remove a member and add an empty host, possibly the same one."""
    world, rng = act.world, act.rng
    name = act.member()
    if not _remove(act, name):
        return False
    pause = rng.uniform(0.1, 2.0)

    def fill(left: int) -> None:
        spares = sorted(world.spares)
        if name not in world.members and spares:
            world.add(rng.choice(spares))
        elif left:
            act.after(pause, fill, left - 1)

    act.after(pause, fill, 5)
    return True


def _remove(act: Act, name: str) -> bool:
    if not may_leave(act.world, name):
        return False
    act.note(name)
    return act.world.remove(name, partial(may_leave, act.world, name))


_TOLD = 0.7
"""Share of upgrades that use SIGTERM instead of SIGKILL."""


@FAULTS.of(0)
def upgrade(act: Act) -> bool:
    """Restart one old node with the new build."""
    old = [name for name, member in act.world.members.items() if member.levels is OLD]
    return bool(old) and _exchange(act, act.rng.choice(sorted(old)), NEW)


@FAULTS.of(0)
def downgrade(act: Act) -> bool:
    """Restart one new node with the old build.

    It works if other old nodes remain, and exits as too old if the feature level has risen.
    """
    world = act.world
    new = [name for name, member in world.members.items() if member.levels is NEW]
    return bool(new) and _exchange(act, act.rng.choice(sorted(new)), OLD)


def _exchange(act: Act, name: str, levels: Levels) -> bool:
    world, rng = act.world, act.rng
    if name not in world.alive():
        return False
    down = rng.uniform(0.05, 1.0)
    act.note(f"{name} to level {levels.highest}")

    def again() -> None:
        come_back(act, name, down)

    world.hosts[name].levels = levels
    if rng.random() >= _TOLD or not world.stop(name, again):
        world.kill(name)
        again()
    return True


@FAULTS.of(0)
def move(act: Act) -> bool:
    """Restart one member at a new address.

    All configuration files get the new address, but running processes have read the old one.
    """
    return _move(act, [act.member()])


@FAULTS.of(0)
def move_all(act: Act) -> bool:
    """Restart all members at new addresses, so that every address in the log is stale."""
    return _move(act, sorted(act.world.members))


def _move(act: Act, names: list[str]) -> bool:
    for name in names:
        act.world.kill(name)
    for name in names:
        act.world.hosts[name].moves += 1
        come_back(act, name, act.rng.uniform(0.05, 1.5))
    act.note(" ".join(names))
    return True
