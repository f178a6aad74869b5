"""An idle node runs no turns, but its election timer must still be accurate."""

import asyncio
from dataclasses import replace

from chaos.simulation.runtime.disk import SimDisk
from raftcoord.consensus.node import MemberAddress, Node
from raftcoord.consensus.settings import CoreSettings
from raftcoord.local.data.layout import free_port
from tests.consensus.harness.lockstep import Log
from tests.consensus.node.node_helpers import LoopEnvironment, settings, until

LONG_TIMEOUTS = CoreSettings(election_min=1.0, election_max=5.0)


class Pair:
    """Two nodes led by n1. The follower draws its election timeouts from `environment`."""

    def __init__(self) -> None:
        self.environment = LoopEnvironment(SimDisk(), 1.0)
        port = free_port(2)
        ports = {"n1": port, "n2": port + 1}
        both = {name: MemberAddress(f"127.0.0.1:{at}", "127.0.0.1:1") for name, at in ports.items()}
        self.leader, self.follower = (
            Node(
                replace(
                    settings("init", node=name), port=ports[name], members=both, core=LONG_TIMEOUTS
                ),
                Log(),
                LoopEnvironment(SimDisk(), 0.0) if name == "n1" else self.environment,
            )
            for name in both
        )

    async def __aenter__(self) -> "Pair":
        await self.leader.start()
        await self.follower.start()
        await until(lambda: self.leader.leads and self.follower.status().ready)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.leader.stop()
        await self.follower.stop()

    async def seconds_until_follower_stands(self) -> float:
        loop, raft = asyncio.get_running_loop(), self.follower.raft
        began, elections = loop.time(), raft.core.counters["elections"]
        await until(
            lambda: (
                raft.core.counters["elections"] != elections
                or raft.elections._pre_vote_term is not None
            )
        )
        return loop.time() - began


def test_a_follower_takes_leadership_over_at_once() -> None:
    async def scenario() -> float:
        async with Pair() as pair:
            await asyncio.sleep(0.2)
            pair.leader.transfer("n2", lambda _: None)
            return await pair.seconds_until_follower_stands()

    assert asyncio.run(scenario()) < 0.5


def test_a_follower_campaigns_at_its_latest_deadline() -> None:
    """Each heartbeat draws a new timeout, which may end before the one drawn earlier."""

    async def scenario() -> float:
        async with Pair() as pair:
            pair.environment.chance = 0.0  # shorten the timeout from 5 s to 1 s
            await asyncio.sleep(0.2)
            pair.leader._net.flush = lambda: None  # type: ignore[method-assign]
            return await pair.seconds_until_follower_stands()

    assert asyncio.run(scenario()) < 2.0
