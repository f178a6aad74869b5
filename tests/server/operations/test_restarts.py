"""The probe and the delayed stop that protect the quorum, on whole nodes in virtual time."""

import asyncio
import re
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import pytest

from chaos.simulation.cluster.builds import OLD
from chaos.simulation.cluster.members import PROMOTE_WITHIN
from chaos.simulation.cluster.processes import Processes
from raftcoord.commands import OpenSession
from raftcoord.consensus.node import PROBE
from raftcoord.consensus.raft.core import HANG
from raftcoord.errors import NotReady
from raftcoord.server.operations.health.checks import problems
from raftcoord.server.process import Process

STOP_WAIT = 40.0
A_WHILE = 5.0
"""Virtual seconds that suffice for any redial, election or survey."""


class Cluster(Processes):
    """Running nodes n1, n2, ... with n1 as the leader."""

    def __init__(self, size: int, seed: int, released: tuple[str, ...]) -> None:
        super().__init__(seed, members=size, spares=0, sync=(0.001, 0.002), observers=())
        for name in released:
            self.hosts[name].levels = OLD
        self.up(*self.hosts)
        assert self.soon(lambda: all(map(self.is_ready, self.hosts)))
        self.lead("n1")

    def __getitem__(self, name: str) -> Process:
        process = self.hosts[name].process
        assert process is not None, f"{name} is not running"
        return process

    def soon(self, condition: Callable[[], bool], limit: float = A_WHILE) -> bool:
        return self.loop.run_until_condition(condition, limit)

    def run(self, seconds: float = A_WHILE) -> None:
        self.loop.run_until(self.loop.time() + seconds)

    def call(self, name: str, work: Coroutine[Any, Any, Any]) -> None:
        with self.loop.host(name):
            self.loop.run_until_complete(self.loop.create_task(work))

    def up(self, *names: str) -> None:
        for name in names:
            self.start(name)
        assert self.soon(lambda: set(names) <= set(self.alive()))

    def lead(self, name: str) -> None:
        leader = self.leader()
        assert leader is not None
        self.call(leader, self[leader].members.transfer(name))
        self.run(1)

    def replace(self, name: str, *, cut_from: str = "") -> None:
        """Restart a node, optionally without a route to one peer, and wait until it is ready."""
        self.kill(name)
        if cut_from:
            self.loop.net.cut(name, cut_from)
        self.up(name)
        assert self.soon(lambda: self.is_ready(name))

    @contextmanager
    def backlog(self, name: str) -> Iterator[None]:
        """Let a node hold committed entries that it does not apply during the block."""
        with patch.object(self[name].node.raft.proposals, "apply_committed"):
            for _ in range(2 * PROMOTE_WITHIN):
                self.call("n1", self["n1"].gateway.submit(OpenSession(60_000)))
            self.run(1)
            yield
        self.run(1)

    def set_sync(self, seconds: float, *names: str) -> None:
        """Change the speed of disks, and wait until the idle nodes have measured it."""
        for name in names:
            self.hosts[name].env.sync = (seconds, seconds)
        self.run(2 * (PROBE + HANG))

    def terminate(self, *names: str) -> None:
        """Stop nodes as SIGTERM does with `node.stop_wait`."""

        async def wait_and_stop(name: str) -> None:
            await self[name].restarts.wait_to_stop(STOP_WAIT)
            self.stop(name, lambda: None)

        for name in names:
            with self.loop.host(name):
                self.loop.create_task(wait_and_stop(name))

    def stops(self, name: str, limit: float = A_WHILE) -> bool:
        return self.soon(lambda: not self.loop.is_alive(name), limit)

    def is_ready(self, name: str) -> bool:
        return name in self.alive() and self[name].node.status().ready

    def is_reached(self, name: str) -> bool:
        assert self.is_ready(name)
        try:
            self.call(name, self[name].restarts.require_reached())
        except NotReady:
            return False
        return True

    def has_quorum(self) -> bool:
        """Return whether a majority confirms a linearizable read."""
        name = self.alive()[0]
        self.call(name, asyncio.wait_for(self[name].gateway.read(lambda: None), A_WHILE))
        return True


Create = Callable[..., Cluster]


@pytest.fixture
def create() -> Iterator[Create]:
    clusters: list[Cluster] = []

    def create(size: int = 3, *, seed: int = 1, released: tuple[str, ...] = ()) -> Cluster:
        clusters.append(Cluster(size, seed, released))
        return clusters[-1]

    yield create
    for cluster in clusters:
        cluster.loop.close()
        cluster.raise_violation()


# The probe.


def test_probe_waits_for_the_connection_to_another_follower(create: Create) -> None:
    cluster = create()
    cluster.replace("n2", cut_from="n3")
    assert not cluster.is_reached("n2")
    cluster.run(60)
    with pytest.raises(NotReady, match="n2 is not connected to n3"):
        cluster.call("n2", cluster["n2"].restarts.require_reached())
    cluster.loop.net.heal_all()
    cluster.run()
    assert cluster.is_reached("n2")


def test_probe_waits_until_the_log_is_applied(create: Create) -> None:
    cluster = create()
    with cluster.backlog("n2"):
        assert not cluster.is_reached("n2")
    assert cluster.is_reached("n2")


@pytest.mark.parametrize("failure", [Cluster.kill, Cluster.pause])
def test_probe_ignores_a_dead_node(create: Create, failure: Callable[..., None]) -> None:
    cluster = create(5)
    failure(cluster, "n3")
    cluster.run(1)
    cluster.replace("n2")
    cluster.run(1)
    assert all(map(cluster.is_reached, ["n1", "n2", "n4", "n5"]))


def test_probe_keeps_passing_after_a_connection_is_lost(create: Create) -> None:
    cluster = create()
    assert cluster.is_reached("n2")
    cluster.replace("n3", cut_from="n2")
    assert cluster.is_reached("n2")


# The stop.


@pytest.mark.parametrize("name", ["n1", "n2"])
@pytest.mark.parametrize("released", [(), ("n3",)])
def test_node_of_a_healthy_cluster_stops_at_once(
    create: Create, name: str, released: tuple[str, ...]
) -> None:
    cluster = create(released=released)
    cluster.terminate(name)
    assert cluster.stops(name, 0.4)
    assert cluster.has_quorum()


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_stop_waits_for_the_return_of_a_node(
    create: Create, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = create()
    cluster.kill("n3")
    cluster.terminate(name)
    assert not cluster.stops(name)
    assert cluster.has_quorum()
    assert caplog.text.count("the quorum needs it: n3 is down") == 1
    cluster.up("n3")
    assert cluster.stops(name)
    assert cluster.has_quorum()


def test_follower_does_not_count_a_connected_node_that_hangs(create: Create) -> None:
    cluster = create()
    cluster.pause("n3")
    cluster.terminate("n2")
    assert not cluster.stops("n2")


def test_stop_waits_for_a_node_that_has_not_caught_up(create: Create) -> None:
    cluster = create(5)
    cluster.kill("n5")
    cluster.kill("n4")
    cluster.loop.net.cut("n4", "n1")
    cluster.up("n4")
    cluster.run()
    cluster.terminate("n2")
    assert not cluster.stops("n2")


def test_stop_waits_for_a_node_that_has_not_applied_the_log(create: Create) -> None:
    cluster = create()
    with cluster.backlog("n2"):
        cluster.terminate("n1")
        assert not cluster.stops("n1", 2)
    assert cluster.stops("n1")


def test_leader_waits_until_its_followers_are_connected(
    create: Create, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = create()
    cluster.replace("n2", cut_from="n3")
    cluster.terminate("n1")
    assert not cluster.stops("n1")
    assert "n2 and n3 are not connected" in caplog.text
    cluster.loop.net.heal_all()
    assert cluster.stops("n1")
    assert cluster.has_quorum()


def test_leader_hands_over_to_a_member_of_the_remaining_majority(create: Create) -> None:
    cluster = create(5)
    cluster.loop.net.cut("n2", "n3")
    cluster.loop.net.cut("n2", "n4")
    cluster.replace("n2", cut_from="n5")
    cluster.run(1)
    cluster.terminate("n1")
    assert cluster.stops("n1", 0.4)
    assert cluster.leader() in ("n3", "n4", "n5")


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("size", "signalled"), [(3, 2), (3, 3), (5, 5)])
def test_nodes_that_are_signalled_together_take_turns(
    create: Create, size: int, signalled: int, seed: int
) -> None:
    cluster = create(size, seed=seed)
    waiting = set(list(cluster.hosts)[:signalled])
    cluster.terminate(*sorted(waiting))
    while waiting:
        cluster.run(3)
        stopped = cluster.hosts.keys() - cluster.alive()
        assert 0 < len(stopped) <= size // 2
        assert cluster.has_quorum()
        waiting -= stopped
        cluster.up(*sorted(stopped))


def test_stop_does_not_count_a_node_that_stops_without_waiting(create: Create) -> None:
    cluster = create()
    cluster.loop.net.slow("n1", "n3", 0.2)  # prolongs the leadership transfer
    cluster["n1"].restarts.successor = "n3"
    cluster.stop("n1", lambda: None)
    cluster.terminate("n2")
    assert not cluster.stops("n2", 1.5)


def test_stop_gives_up_on_a_node_that_is_dead_for_good(
    create: Create, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = create()
    cluster.kill("n3")
    cluster.terminate("n1")
    assert not cluster.stops("n1", STOP_WAIT - 1)
    assert cluster.stops("n1")
    assert "may lose its quorum" in caplog.text


@pytest.mark.parametrize("size", [1, 2])
def test_node_of_a_cluster_without_redundancy_does_not_wait(create: Create, size: int) -> None:
    cluster = create(size)
    cluster.terminate("n1")
    assert cluster.stops("n1", 0.4)


def test_node_without_a_majority_does_not_wait(create: Create) -> None:
    cluster = create()
    cluster.kill("n1")
    cluster.kill("n2")
    cluster.terminate("n3")
    assert cluster.stops("n3")


def test_voter_waits_for_a_promotion_but_a_learner_does_not_wait(create: Create) -> None:
    cluster = create()
    cluster.wipe("n3")
    cluster.loop.net.cut("n3", "n1")  # n2 forwards the request to join; no entries arrive
    cluster.up("n3")
    assert cluster.soon(lambda: not cluster["n2"].node.status().peers["n3"].voter)
    cluster.terminate("n2", "n3")
    assert cluster.stops("n3", 0.4)
    assert not cluster.stops("n2")
    cluster.loop.net.heal_all()
    cluster.up("n3")
    assert cluster.stops("n2")
    assert cluster.has_quorum()


def test_stop_waits_for_a_node_with_damaged_files(create: Create) -> None:
    cluster = create()
    disk = cluster.hosts["n3"].disk
    disk.capacity = 0  # no replacement can be written
    disk.remove(cluster["n3"].node.core.log.stored_files()[0].path)
    assert cluster.soon(lambda: bool(cluster["n3"].node.status().damaged))
    cluster.terminate("n2")
    assert not cluster.stops("n2")
    disk.capacity = None
    assert cluster.stops("n2")


# Slow disks.


@pytest.mark.parametrize(("slow", "stopping"), [("n1", "n2"), ("n3", "n2"), ("n3", "n1")])
def test_stop_waits_for_a_slow_disk(
    create: Create, slow: str, stopping: str, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = create()
    cluster.set_sync(3, slow)
    cluster.terminate(stopping)
    assert not cluster.stops(stopping)
    assert f"{slow} has a slow disk" in caplog.text
    cluster.set_sync(0.001, slow)
    assert cluster.stops(stopping)


def test_an_idle_node_reports_a_slow_disk_but_no_single_slow_sync(create: Create) -> None:
    cluster = create()
    disk, reported = cluster.hosts["n1"].env, cluster["n1"].members.disks.problems
    fast, disk.sync = disk.sync, (0.9 * HANG, 0.9 * HANG)
    assert cluster.soon(lambda: cluster["n1"].node.status().sync_seconds > 1, 2 * PROBE)
    disk.sync = fast
    assert not cluster.soon(reported, 4 * PROBE)
    cluster.set_sync(3, "n1")
    assert cluster.soon(reported, 2 * PROBE)


def test_the_slow_node_itself_stops(create: Create) -> None:
    cluster = create()
    cluster.set_sync(3, "n3")
    cluster.terminate("n3")
    assert cluster.stops("n3")


def test_the_successor_has_the_fastest_disk(create: Create) -> None:
    cluster = create()
    cluster.set_sync(0.05, "n2")
    cluster.call("n1", cluster["n1"].restarts.wait_to_stop(STOP_WAIT))
    assert cluster["n1"].restarts.successor == "n3"


@pytest.mark.parametrize("sync", [3, 600])
def test_a_node_without_a_leader_names_the_disk_of_another(
    create: Create, sync: float, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = create()
    cluster.set_sync(sync, "n3")
    cluster.kill("n1")
    assert cluster.soon(lambda: "n2 has found no leader" in caplog.text, 2 * A_WHILE)
    assert re.search(r"n2 has found no leader.* n3 \d{4,} ms", caplog.text)
    first = problems(cluster["n2"].node.status(), [])[0]
    assert (first.code, first.subject["member"]) == ("election-waits-for-disk", "n3")


@pytest.mark.parametrize("is_running", [False, True])
def test_a_removed_node_logs_its_removal(
    create: Create, is_running: bool, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = create()
    if not is_running:
        cluster.kill("n3")
    cluster.call("n1", cluster["n1"].members.remove("n3"))
    if not is_running:
        cluster.up("n3")
    assert cluster.soon(lambda: "n3 has found no leader" in caplog.text, 2 * A_WHILE)
    assert re.search(r"n3 has found no leader.* removed.* n1, n2.*--join", caplog.text)


def test_a_voter_that_is_cut_off_from_the_leader_logs_no_removal(
    create: Create, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = create()
    cluster.kill("n3")
    cluster.loop.net.cut("n3", "n1")
    cluster.up("n3")
    assert cluster.soon(lambda: "n3 has found no leader" in caplog.text, 2 * A_WHILE)
    assert re.search(r"n3 has found no leader.* not connected: n1", caplog.text)
