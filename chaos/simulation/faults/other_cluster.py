"""A node that has a member's id and the secret, but the data of an earlier or another cluster."""

from __future__ import annotations

from random import Random

from chaos.simulation.cluster.members import MOVES, Member
from chaos.simulation.cluster.participants import SimSender
from chaos.simulation.faults.context import FaultContext, FaultRegistry
from chaos.simulation.faults.processes import restart_after
from chaos.simulation.observer import Observer
from raftcoord.consensus.bootstrap.startup import initial_members
from raftcoord.consensus.node import Node
from raftcoord.consensus.raft.core import CONFIGURATION, NO_OP, REGULAR, stamp
from raftcoord.consensus.rules.identity import NO_FIRST_COMMAND
from raftcoord.consensus.rules.membership import Configuration, encode_configuration
from raftcoord.consensus.rules.replication import Entry
from raftcoord.consensus.storage.folders import make_folder
from raftcoord.consensus.storage.opening import create_first_file
from raftcoord.consensus.storage.segments import Owner
from raftcoord.server.operations.leader.duties import advance_payload, founding_payload

FAULTS = FaultRegistry()

HOST = "former"
"""The simulated host of that node. The judges watch only the members."""


@FAULTS.register(0)
def node_of_another_cluster(ctx: FaultContext) -> bool:
    """Start such a node beside a member, or in its place. Its log may be the longest."""
    world, rng = ctx.world, ctx.rng
    nodes = [member.node for member in world.members.values() if member.node is not None]
    # Empty members that have started with --init would rightly elect it.
    is_founded = all(node.raft.identity.founding > NO_FIRST_COMMAND for node in nodes)
    if world.loop.is_alive(HOST) or len(nodes) < len(world.members) or not is_founded:
        return False
    name, seconds = ctx.member(), rng.uniform(0.5, 4.0)
    term = max(1, nodes[0].term + rng.choice((-1, 0, 5)))
    if replaces := rng.random() < 0.5:
        world.kill(name)
        restart_after(ctx, name, seconds)
    former = Member(name, world.hosts[name].number, rng.randrange(1 << 31))
    former.moves = (world.hosts[name].moves + MOVES // 2) % MOVES  # a port that no member has
    known = {other.name: other.addresses for other in world.members.values()}
    with world.loop.host(HOST):
        env = former.create_environment(world.loop, world.sync, lambda _: None)
        node = former.make(env, known, SimSender(world.participants, HOST, Observer())).node
        _write_data(node, former, rng, term)
        world.loop.create_task(_start(node, term))
    ctx.note(f"{'in place of' if replaces else 'beside'} {name}, term {term}, for {seconds:.2f} s")
    ctx.until(seconds, world.loop.kill, HOST)
    return True


def _write_data(node: Node, host: Member, rng: Random, term: int) -> None:
    """Write the committed log of a cluster that began with or without the first command."""
    settings = node.settings
    members = Configuration(initial_members(settings), origin=rng.choice((0, 0, 7)))
    first = rng.choice((founding_payload(rng.randrange(1 << 48)), advance_payload(term)))
    commands = [NO_OP, stamp(REGULAR, 0, first), *[NO_OP] * rng.choice((0, 20, 2_000))]
    log: list[Entry] = [
        (NO_OP, 0, 0),
        (stamp(CONFIGURATION, 0, encode_configuration(members)), 1, 0),
        *((command, index, term) for index, command in enumerate(commands, 2)),
    ]
    make_folder(host.disk, settings.data)
    owner, path = Owner(settings.cluster, settings.id, 0), f"{settings.data}/journal"
    create_first_file(host.disk, path, owner, log, log[-1][1], settings.segment_bytes)


async def _start(node: Node, term: int) -> None:
    await node.start()
    node.core.set_term(max(term, node.term), None)
