"""Faults that let a snapshot replace entries while requests wait. Random timing rarely does."""

from __future__ import annotations

from collections.abc import Iterable

from chaos.simulation.cluster.probe import wrap
from chaos.simulation.faults.context import FaultContext, FaultRegistry
from chaos.simulation.faults.links import cut
from chaos.simulation.faults.operations import take_snapshot
from chaos.simulation.faults.processes import restart_after
from raftcoord.consensus.node import Node
from raftcoord.consensus.raft.core import LEADER
from raftcoord.consensus.raft.progress import Progress
from raftcoord.consensus.transport.peers import peer_node

FAULTS = FaultRegistry()

_TRANSFER_SECONDS = 0.5
"""Time for a snapshot's transfer, after which the leader sends entries again in any case."""
_DRAIN_SECONDS = 0.02
"""Time in which the last requests commit."""
_WRITE_SECONDS = 0.25
"""Time in which all members write a snapshot."""


@FAULTS.register(0)
def snapshot_for_entries(ctx: FaultContext) -> bool:
    """Let the leader withhold entries from a follower, and then send it a snapshot of them.

    Raft allows that at any time. The follower keeps its leader and its clients, so its pending
    requests must learn their outcomes from the snapshot.
    """
    world, leader = ctx.world, ctx.world.leader()
    node = None if leader is None else world.hosts[leader].node
    if node is None or not node.core.followers or "_replicate_to" in vars(node.raft.replication):
        return False
    core, replication = node.core, node.raft.replication
    name, seconds = ctx.rng.choice(sorted(core.followers)), ctx.rng.uniform(0.05, 1.0)
    replicate, due = replication._replicate_to, world.loop.time() + seconds
    withheld_index = 0

    def withhold(follower: Progress, last: int, *, beat: bool, broadcast: bool) -> bool:
        nonlocal withheld_index
        is_due = world.loop.time() >= due
        if is_due:
            withheld_index = withheld_index or core.applied
        if follower.node.id != name or (is_due and follower.next_index > withheld_index):
            return replicate(follower, last, beat=beat, broadcast=broadcast)
        if broadcast:
            replication._send_heartbeat(follower)
        if is_due:
            marker = core.log.snapshot
            if marker is None or marker.index < withheld_index:
                node.raft.snapshotter.take_snapshot()
            else:
                core.hooks.send_snapshot(follower.node)
        return False

    wrap(replication, "_replicate_to", withhold)
    ctx.note(f"{name} for {seconds:.2f} s")
    # A leader that withholds entries is correct only for a while, so this fault never lasts.
    end = world.withheld_until[name] = due + _TRANSFER_SECONDS
    world.loop.later(end, vars(replication).pop, "_replicate_to")
    return True


@FAULTS.register(0)
def snapshot_of_held_entries(ctx: FaultContext) -> bool:
    """Let a follower miss the commits of its entries, and get a snapshot of some of them.

    It has acknowledged the later entries, so it must keep them (Raft §7).
    """
    world, leader, name = ctx.world, ctx.world.leader(), ctx.running()
    sender, node = (None if it is None else world.hosts[it].node for it in (leader, name))
    if leader is None or name is None or sender is None or node is None or sender is node:
        return False
    replication = node.raft.replication
    if "_learn_commit" in vars(replication):
        return False
    seconds = ctx.rng.uniform(0.3, 0.8)

    def send() -> None:
        if world.hosts[leader].node is sender and leader in world.alive():
            with world.loop.host(leader):
                world.loop.call_soon(_send_snapshot, sender, name)

    wrap(replication, "_learn_commit", lambda commit: None)
    ctx.note(f"{name} for {seconds:.2f} s")
    ctx.after(seconds - _WRITE_SECONDS, _take_snapshots, ctx, [leader])
    ctx.after(seconds, send)
    world.loop.later(world.loop.time() + seconds + 0.1, vars(replication).pop, "_learn_commit")
    return True


def _send_snapshot(leader: Node, name: str) -> None:
    core = leader.core
    # Like replication, skip a disconnected follower: only a disconnect cancels a transfer.
    if core.role == LEADER and (follower := peer_node(name)) in core.peers():
        core.hooks.send_snapshot(follower)


def _take_snapshots(ctx: FaultContext, names: Iterable[str]) -> None:
    for name in names:
        if name in ctx.world.alive():
            take_snapshot(ctx, name)


@FAULTS.register(0)
def restart_from_snapshots(ctx: FaultContext) -> bool:
    """Restart all members when their logs have no entry after their snapshots."""
    world = ctx.world
    clients = [f"c{number}" for number in range(1, world.profile.clients + 1)]
    directions = [(client, name) for client in clients for name in sorted(world.members)]
    drained = _DRAIN_SECONDS + world.profile.heartbeat  # which tells the followers
    cut(ctx, directions, drained + _WRITE_SECONDS)

    def restart() -> None:
        for name in world.alive():
            world.kill(name)
            restart_after(ctx, name, 0.01)

    ctx.after(drained, _take_snapshots, ctx, sorted(world.members))
    ctx.after(drained + _WRITE_SECONDS, restart)
    return True
