"""All nodes report the same stalled runs after restarts and snapshots, or say that they cannot."""

import asyncio
import socket
import sys
from collections.abc import Coroutine, Iterator
from contextlib import closing
from typing import Any, cast

import pytest

from chaos.simulation.cluster.builds import OLD
from chaos.simulation.cluster.members import (
    CLUSTER_SECRET,
    HTTP_PORT,
    Listener,
    Member,
    Start,
    VirtualProcess,
)
from chaos.simulation.runtime.loop import VirtualLoop
from chaos.simulation.runtime.network import ADDRESS
from raftcoord.commands import AcquireLock, AnyCommand, BeginTransaction, VoteTransaction
from raftcoord.commands.versions import LEVELS, RUN_NOTES, Levels
from raftcoord.consensus.bootstrap import startup
from raftcoord.server.config.config import Config
from raftcoord.server.config.sections import HttpConfig, PeersConfig, RaftConfig
from raftcoord.server.operations.health.sagas import RunSurveyor
from raftcoord.server.process import Process
from tests.server.operations.stuck_sagas import DAY

NAMES = ("n1", "n2", "n3")
LIMIT = 30
"""Seconds of `health.max_step_age`."""
HUNG, WAITING, BUSY = "steps/hung/", "steps/waiting/", "steps/busy/"
EXACT = ([HUNG], [WAITING], 0)
"""The sagas of the overdue and of the unattended runs, and the number of uncertain runs."""


class Nodes:
    """Three real nodes in virtual time."""

    def __init__(self, loop: VirtualLoop, levels: Levels = LEVELS) -> None:
        self.loop = loop
        self.levels = levels
        self.members = {name: Member(name, number, seed=1) for number, name in enumerate(NAMES)}
        self.running: dict[str, Process] = {}
        self.sagas: dict[int, str] = {}
        for name in NAMES:
            self.start(name, "init")
        self.sleep(5)

    def start(self, name: str, start: Start = "normal") -> None:
        member = self.members[name]
        port = HTTP_PORT + member.number
        config = Config(
            id=name,
            data="data",
            cluster="ages",
            members={other.name: other.addresses for other in self.members.values()},
            http=HttpConfig(ADDRESS, port),
            peers=PeersConfig(ADDRESS, member.peer_port, CLUSTER_SECRET),
            raft=RaftConfig(segment_bytes=1 << 20, keep_entries=1),
        )
        with self.loop.host(name):
            environment = member.create_environment(self.loop, (0.001, 0.001), sys.exit)
            process = VirtualProcess(config, start, environment, None, self.levels)
        self.running[name] = process
        self.run(name, process.start(cast(socket.socket, Listener(port))))

    def kill(self, name: str) -> None:
        del self.running[name]
        self.loop.kill(name)
        self.members[name].disk.crash()

    def restart(self, *names: str) -> None:
        for name in names:
            self.kill(name)
        for name in names:
            self.start(name)
        self.sleep(3)

    def sleep(self, seconds: float) -> None:
        self.loop.run_until(self.loop.time() + seconds)

    def run(self, name: str, coroutine: Coroutine[Any, Any, Any]) -> Any:
        with self.loop.host(name):
            task = self.loop.create_task(coroutine)
        assert self.loop.run_until_condition(task.done, 10)
        return task.result()

    def having(self, role: str) -> str:
        return next(name for name, process in self.running.items() if process.node.role == role)

    def submit(self, command: AnyCommand) -> Any:
        leader = self.having("leader")
        return self.run(leader, self.running[leader].gateway.submit(command)).reply

    def stall_runs(self) -> None:
        """Leave three runs of one age at a later step, and put them into every node's snapshot."""
        for saga in HUNG, WAITING, BUSY:
            begin = BeginTransaction(("a", "b", "c"), DAY, "auto", key=f"{saga}1", ask="in_order")
            number = self.submit(begin).id
            self.sagas[number] = saga
            if saga != WAITING:
                self.submit(AcquireLock(f"{saga}{number}", "worker", ttl=DAY))
            self.submit(VoteTransaction(number, {"a": "commit"}))
        self.sleep(LIMIT + 3)
        self.submit(VoteTransaction(number, {"b": "commit"}))
        self.take_snapshots()

    def take_snapshots(self) -> None:
        self.sleep(0.5)
        for name, process in self.running.items():
            self.run(name, process.node.snapshot(process.machine.revision)).close()
        self.sleep(0.5)

    def answers(self) -> list[tuple[list[str], list[str], int]]:
        """Return each node's survey, in the form of `EXACT`."""
        found = []
        for name, process in self.running.items():
            runs = self.run(name, RunSurveyor().survey(process.gateway, LIMIT, None))
            overdue = [self.sagas[number] for number in runs.overdue.ids]
            unattended = [self.sagas[number] for number in runs.unattended.ids]
            found.append((overdue, unattended, runs.uncertain))
        return found


@pytest.fixture
def loop() -> Iterator[VirtualLoop]:
    with closing(VirtualLoop(1)) as made:
        yield made
        made.raise_errors()


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_restarted_node_reports_the_same_runs(loop: VirtualLoop, role: str) -> None:
    nodes = Nodes(loop)
    nodes.stall_runs()
    nodes.restart(nodes.having(role))
    assert nodes.answers() == [EXACT] * 3


def test_node_that_is_slow_to_open_its_port_keeps_the_ages(
    loop: VirtualLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    listen = startup.listen

    async def resolve_slowly(*arguments: Any) -> None:
        nodes.running["n1"].node.wake()  # as the journal does when it has allocated a file
        await asyncio.sleep(0.5)
        await listen(*arguments)

    nodes = Nodes(loop)
    nodes.stall_runs()
    for name in "first", "second":  # the journal records a commit index with the next entry
        nodes.submit(AcquireLock(name, "worker", ttl=DAY))
        nodes.sleep(0.5)
    monkeypatch.setattr(startup, "listen", resolve_slowly)
    nodes.restart("n1")
    assert nodes.answers() == [EXACT] * 3


def test_ages_survive_a_rolling_restart_and_then_an_outage(loop: VirtualLoop) -> None:
    nodes = Nodes(loop)
    nodes.stall_runs()
    for name in NAMES:
        nodes.restart(name)
    assert nodes.answers() == [EXACT] * 3
    nodes.submit(AcquireLock("other", "worker", ttl=DAY))
    nodes.take_snapshots()
    nodes.submit(AcquireLock("after-the-snapshots", "worker", ttl=DAY))
    nodes.restart(*NAMES)
    assert nodes.answers() == [EXACT] * 3


def test_node_that_receives_a_snapshot_reports_the_same_runs(loop: VirtualLoop) -> None:
    nodes = Nodes(loop)
    absent = nodes.having("follower")
    nodes.kill(absent)
    nodes.stall_runs()
    nodes.start(absent)
    nodes.sleep(3)
    assert nodes.running[absent].node.status().counters["installs"] == 1
    assert nodes.answers() == [EXACT] * 3
    nodes.submit(AcquireLock("other", "worker", ttl=DAY))
    nodes.take_snapshots()
    nodes.restart(absent)
    assert nodes.answers() == [EXACT] * 3


def test_upgraded_node_is_uncertain_until_it_has_watched_for_the_limit(loop: VirtualLoop) -> None:
    nodes = Nodes(loop, OLD)
    nodes.stall_runs()
    nodes.levels = LEVELS
    nodes.restart("n1")
    assert nodes.answers() == [EXACT, EXACT, ([], [], 3)]
    for name in "n2", "n3":
        nodes.restart(name)
    assert nodes.running["n1"].machine.level >= RUN_NOTES
    nodes.take_snapshots()
    nodes.restart("n1")  # its new snapshot has notes, but they must not pass for complete
    assert nodes.answers() == [([], [], 3)] * 3
    nodes.sleep(LIMIT)
    assert nodes.answers() == [([HUNG, BUSY], [WAITING], 0)] * 3
