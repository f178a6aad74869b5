"""Three real nodes on the simulation's runtime, without faults or jitter."""

from __future__ import annotations

import asyncio
import socket
import sys
from random import Random
from typing import cast

from chaos.simulation.cluster.members import (
    CLUSTER_SECRET,
    HTTP_PORT,
    Listener,
    Member,
    VirtualProcess,
)
from chaos.simulation.runtime.environment import SimEnvironment
from chaos.simulation.runtime.loop import VirtualLoop
from chaos.simulation.runtime.network import ADDRESS
from raftcoord.server.config.config import Config
from raftcoord.server.config.sections import HttpConfig, PeersConfig, RaftConfig
from raftcoord.server.process import Process

NODES = ("n1", "n2", "n3")
LATENCY, SYNC = 0.0001, 0.0002
"""Virtual seconds of a message and of a disk job."""
STARTUP = 8.0
"""Virtual seconds for the election and the leader's first entries."""


class _Steady(Random):
    """Generator whose `random` always returns `share`. Its bytes still vary."""

    def __init__(self, share: float) -> None:
        super().__init__(share)
        self._share = share

    def random(self) -> float:
        return self._share


class SteadyLoop(VirtualLoop):
    """Loop that splits no message, and fires simultaneous timers in the order of their creation.

    With a seeded order, one more timer in the product would change all later batches.
    """

    def __init__(self) -> None:
        super().__init__(0, latency=(LATENCY, LATENCY))
        self.rng = _Steady(0.5)
        self._tie = self.rng.random


async def start_nodes(loop: VirtualLoop) -> list[Process]:
    """Start a cluster, and return its nodes, the leader first."""
    members = [Member(name, number, seed=0) for number, name in enumerate(NODES)]
    nodes: list[Process] = []
    for member in members:
        port = HTTP_PORT + member.number
        config = Config(
            id=member.name,
            data="data",
            cluster="cost",
            members={other.name: other.addresses for other in members},
            http=HttpConfig(ADDRESS, port, etcd=True),
            peers=PeersConfig(ADDRESS, member.peer_port, CLUSTER_SECRET),
            raft=RaftConfig(segment_bytes=4 << 20),
        )
        # Real nodes differ in their election timeouts, and do not finish their syncs together.
        rng, sync = _Steady(member.number / len(NODES)), SYNC * (1 + member.number / 10)
        with loop.host(member.name):
            environment = SimEnvironment(
                loop, member.disk, rng, rate=1, sync=(sync, sync), stopped=sys.exit
            )
            node = VirtualProcess(config, "init", environment)
            started = loop.create_task(node.start(cast(socket.socket, Listener(port))))
        await started
        nodes.append(node)
    await asyncio.sleep(STARTUP)
    return sorted(nodes, key=lambda process: process.node.role != "leader")
