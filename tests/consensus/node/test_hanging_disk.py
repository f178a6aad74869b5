"""A disk that neither fails nor responds."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from chaos.simulation.runtime.disk import SimDisk
from raftcoord.consensus import node as driver
from raftcoord.consensus.node import MemberAddress, Node
from raftcoord.consensus.settings import CoreSettings
from raftcoord.consensus.status import available_voters
from raftcoord.errors import NotReady
from raftcoord.local.data.layout import free_port
from raftcoord.server.operations.health.checks import problems
from tests.consensus.harness.lockstep import Log, acknowledged
from tests.consensus.node.node_helpers import LoopEnvironment, proposed, settings, until

PATIENT = CoreSettings(election_min=2.0, election_max=3.0)


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(driver, "HANG", 0.6)
    monkeypatch.setattr(driver, "PROBE", 0.4)


class HangingEnvironment(LoopEnvironment):
    """Environment whose disk jobs wait while `held` is a list."""

    held: list[Callable[[], None]] | None = None

    def run(self, job: Any, done: Any, *, lane: str = "journal") -> None:
        if self.held is None:
            super().run(job, done, lane=lane)
        else:
            self.held.append(partial(super().run, job, done, lane=lane))

    def resume(self) -> None:
        jobs, self.held = self.held or [], None
        for job in jobs:
            job()


@asynccontextmanager
async def three_nodes() -> AsyncIterator[list[Any]]:
    """Yield running nodes, the leader first."""
    port = free_port(3)
    members = {f"n{n}": MemberAddress(f"127.0.0.1:{port + n}", "127.0.0.1:1") for n in range(3)}
    nodes = [
        Node(
            replace(settings("init", node=name), port=port + n, members=members, core=PATIENT),
            Log(),
            HangingEnvironment(SimDisk(), n / 3),
        )
        for n, name in enumerate(members)
    ]
    try:
        for node in nodes:
            await node.start()
        await until(lambda: all(len(available_voters(node.status())) == 3 for node in nodes))
        yield sorted(nodes, key=lambda node: not node.leads)
    finally:
        for node in nodes:
            await node.stop()


@pytest.mark.parametrize("place", [0, 1], ids=["leader", "follower"])
def test_an_idle_node_notices_leaves_the_work_to_others_and_returns(
    place: int, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with three_nodes() as nodes:
            sick = nodes.pop(place)
            name = sick.settings.id
            sick._environment.held = []
            await until(lambda: sick.core.disk_hangs and any(node.leads for node in nodes))
            [problem] = problems(sick.status(), [])
            assert problem.text.startswith(f"the disk of {name} hangs")
            assert f"{name}: the disk hangs" in caplog.text
            assert not sick.status().ready

            leader = next(node for node in nodes if node.leads)
            assert acknowledged(await proposed(leader, b"value")) == ["value"]
            await until(lambda: name not in available_voters(leader.status()))
            await until(lambda: not sick.has_leader)
            assert isinstance((await proposed(sick, b"elsewhere"))[0].error, NotReady)

            sick._environment.resume()
            await until(lambda: sick.machine.seen == [b"value"] and sick.status().ready)
            assert acknowledged(await proposed(sick, b"again")) == ["again"]

    asyncio.run(scenario())


def test_a_leader_stays_if_the_others_could_not_elect_one() -> None:
    async def scenario() -> None:
        async with three_nodes() as (leader, _, stopped):
            await stopped.stop()
            leader._environment.held = []
            await until(lambda: leader.status().disk_hangs)
            term, checks = leader.term, leader._periods
            await until(lambda: leader._periods > checks + 3)
            assert (leader.role, leader.term, leader.status().ready) == ("leader", term, False)

    asyncio.run(scenario())  # stopping does not wait for the disk either
