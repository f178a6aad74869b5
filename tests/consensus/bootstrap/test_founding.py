"""`serve --auto` with real nodes on simulated disks, network and time."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from itertools import count
from random import Random
from typing import Any

import pytest

from chaos.simulation.runtime.disk import Killed, SimDisk, kill_at
from chaos.simulation.runtime.environment import SimEnvironment
from chaos.simulation.runtime.loop import VirtualLoop
from raftcoord.consensus.node import MemberAddress, Node, NodeSettings, Outcome
from raftcoord.errors import ConfigInvalid, DataDamaged, RaftcoordError
from tests.consensus.harness.fakes import Log


class Nodes:
    """Initial members a, b and c, and later ones. Methods take their ids as one string."""

    def __init__(self, seed: int = 1) -> None:
        self.loop, self.rng = VirtualLoop(seed), Random(seed)
        self.disks: dict[str, SimDisk] = defaultdict(SimDisk)
        self.running: dict[str, Node] = {}
        self.failed: dict[str, BaseException] = {}

    def close(self) -> None:
        self.loop.close()

    def start(self, names: str, initial: str = "abc", **changes: Any) -> None:
        for name in names:
            members = {one: MemberAddress(f"127.0.0.1:{ord(one)}", "h:1") for one in initial + name}
            settings = NodeSettings(
                name, "c", "data", "127.0.0.1", ord(name), b"secret", members, "auto", 1 << 16
            )
            with self.loop.host(name):
                settings = replace(settings, is_initial=name in initial, **changes)
                self.loop.create_task(self._start(settings))

    async def _start(self, settings: NodeSettings) -> None:
        disk = self.disks[settings.id]
        environment = SimEnvironment(
            self.loop, disk, self.rng, rate=1, sync=(0.001, 0.002), stopped=pytest.fail
        )
        node = Node(settings, Log(), environment)
        try:
            await node.start()
        except (Killed, RaftcoordError) as error:
            self.failed[settings.id] = error
        else:
            self.running[settings.id] = node
        disk.hook = None

    def kill(self, names: str, how: str = "kill") -> None:
        for name in names:
            self.loop.kill(name)
            self.running.pop(name, None)
            self.disks[name].crash(self.rng, power=how == "power")
            if how == "wipe":
                del self.disks[name]

    def run(self, seconds: float) -> None:
        self.loop.run_until(self.loop.time() + seconds)

    def until(self, condition: Callable[[], object]) -> None:
        deadline = self.loop.time() + 30
        while not condition():
            assert self.loop.time() < deadline, self.failed
            self.run(0.002)

    def settle(self, names: str) -> None:
        """Wait until exactly these nodes are committed voters. No learner may be ready."""

        def is_settled(node: Node) -> bool:
            status, core = node.status(), node.core
            assert not (status.ready and status.role == "learner")
            return status.ready and core.voters == set(names) and core.history.index <= core.commit

        self.until(lambda: set(names) <= {n for n, one in self.running.items() if is_settled(one)})

    def at_leader(self, action: Callable[..., None], argument: object) -> None:
        (name,) = [name for name, node in self.running.items() if node.leads]
        outcomes: list[Outcome] = []
        with self.loop.host(name):
            self.loop.call_soon(action, self.running[name], argument, outcomes.append)
        self.until(lambda: outcomes)
        assert outcomes[0].kind == "applied"


@pytest.fixture
def nodes() -> Iterator[Nodes]:
    with closing(Nodes()) as made:
        yield made


def test_founding_needs_every_initial_member_with_the_secret(
    nodes: Nodes, caplog: pytest.LogCaptureFixture
) -> None:
    nodes.start("abd")
    nodes.start("c", secret=b"another")
    nodes.run(30)
    assert not nodes.running
    assert "not reached: c (" in caplog.text
    nodes.kill("c")
    nodes.start("c")
    nodes.settle("abcd")
    assert not any(disk.exists("data/founding") for disk in nodes.disks.values())


@pytest.mark.parametrize("first", ["auto", "init"])
def test_a_lost_folder_waits_for_its_peers_and_gets_a_new_identity(
    nodes: Nodes, first: str
) -> None:
    nodes.start("abc", start=first)
    nodes.settle("abc")
    nodes.at_leader(Node.propose, b"kept")
    old = nodes.running["a"].incarnation
    nodes.kill("bc")
    nodes.kill("a", "wipe")
    nodes.start("a")
    nodes.run(60)
    assert not nodes.running
    nodes.start("bc")
    nodes.settle("abc")
    assert nodes.running["a"].incarnation != old
    assert vars(nodes.running["a"].machine)["seen"] == [b"kept"]


def test_two_lost_folders_elect_no_leader(nodes: Nodes) -> None:
    nodes.start("abc")
    nodes.settle("abc")
    nodes.kill("c")
    nodes.kill("ab", "wipe")
    nodes.start("ab")
    nodes.run(60)
    assert not nodes.running
    nodes.start("c")
    nodes.run(20)
    assert [nodes.running[name].role for name in "abc"] == ["learner", "learner", "follower"]


def test_a_removed_member_returns_when_it_is_restarted(nodes: Nodes) -> None:
    nodes.start("abc")
    nodes.settle("abc")
    nodes.start("de")
    nodes.settle("abcde")
    nodes.run(1)
    nodes.kill("e")
    for name in "ed":
        nodes.at_leader(Node.remove, name)
    nodes.run(3)
    nodes.settle("abc")
    nodes.kill("d")
    nodes.start("de")
    nodes.settle("abcde")


def test_a_replaced_folder_does_not_displace_its_successor(nodes: Nodes) -> None:
    nodes.start("abc")
    nodes.settle("abc")
    old = nodes.disks["c"]
    nodes.kill("c", "wipe")
    nodes.start("c")
    nodes.settle("abc")
    members = nodes.running["a"].core.history.current
    nodes.kill("c")
    nodes.disks["c"] = old
    nodes.start("c")
    nodes.run(3)
    assert nodes.running["a"].core.history.current == members
    assert not nodes.running["c"].status().ready


@pytest.mark.slow
@pytest.mark.parametrize("how", ["kill", "power", "wipe"])
@pytest.mark.parametrize("victim", ["a", "c"])
def test_the_first_start_survives_a_fault_at_every_disk_operation(victim: str, how: str) -> None:
    for operation in count(1):
        with closing(Nodes(operation)) as nodes:
            nodes.disks[victim].hook = kill_at(operation, "after")
            nodes.start("abc")
            nodes.until(lambda: nodes.failed or victim in nodes.running)
            nodes.kill(victim, how)
            nodes.start(victim)
            nodes.settle("abc")
            if not nodes.failed:
                break
    assert operation > 15


def test_unsafe_starts_are_rejected(nodes: Nodes) -> None:
    nodes.start("a")
    nodes.run(1)
    nodes.kill("a")
    nodes.disks["a"].flip("data/founding", 35)
    nodes.start("a")
    nodes.start("b", initial="b")
    nodes.start("d", start="init")
    nodes.run(1)
    errors = [type(nodes.failed[name]) for name in "abd"]
    assert errors == [DataDamaged, ConfigInvalid, ConfigInvalid]
