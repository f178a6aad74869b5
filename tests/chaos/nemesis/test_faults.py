"""Tests that process and network faults affect real nodes and that `stop` heals them."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from chaos.nemesis.fault import Fault, FaultContext, NotReached
from chaos.nemesis.members import Members
from chaos.nemesis.network.links import ProxiedLinks
from chaos.nemesis.registry import FAULTS
from chaos.running.clients import Clients
from chaos.running.local_cluster import LocalCluster
from chaos.running.monitor import Monitor
from chaos.running.settings import Settings
from chaos.workloads.driver.connections import Connections
from chaos.workloads.driver.requests import request_for
from cluster.data.folder import held
from cluster.data.layout import ClusterLayout
from cluster.processes import birth

TIMEOUT = 60.0
PROGRAM = [sys.executable, "-m", "raftcoord"]


class Cluster:
    """Three nodes behind the link proxy, with a `FaultContext`."""

    def __init__(self, own: LocalCluster, folder: Path) -> None:
        self.own = own
        self.nodes = own.nodes
        clients = Clients(folder)
        self.monitor = Monitor(clients, own.ended, TIMEOUT)
        self.context = FaultContext(
            folder, own.members, clients, self.monitor, own.nodes, own.links
        )
        self.connections = Connections(own.ports)
        assert isinstance(own.links, ProxiedLinks)
        self.links = own.links

    def fault(self, name: str, pick: float = 0.4) -> Fault:
        return FAULTS[name](self.context, pick)

    def write(self, node: str, timeout: float = 3.0) -> bool:
        """Return whether the node accepts a write now."""
        name = f"write/{time.monotonic_ns()}"
        request = request_for("lock.acquire", {"name": name, "owner": "me", "ttl": 1.0})
        return self.connections.ask(node, request, timeout).outcome == "ok"

    def writes(self, node: str) -> None:
        """Wait until the node accepts a write, which shows that it reaches a leader."""
        self.until(lambda: self.write(node), f"{node} takes no write")

    def until(self, reached: Callable[[], bool], what: str) -> None:
        self.monitor.wait(reached, what)

    def leader_but(self, node: str) -> str:
        """Wait for a leader other than `node` and return it."""
        found: list[str] = []

        def other() -> bool:
            status = {one: self.nodes.status(one) for one in self.nodes.ids if one != node}
            leads = [
                n for n, what in status.items() if what and what.role == "leader" and what.ready
            ]
            found.extend(leads)
            return bool(leads)

        self.until(other, f"no leader other than {node}")
        return found[-1]

    def wait_until_healthy(self) -> None:
        """Wait until all nodes are ready and accept writes."""
        self.until(self.nodes.ready, "not all ready")
        for node in self.nodes.ids:
            self.writes(node)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("nemesis")
    settings = Settings([], {"halves": FAULTS["halves"]}, 1, folder, folder / "h", program=PROGRAM)
    with held(ClusterLayout(folder), make=True) as data:
        own = LocalCluster(settings, data)
        try:
            own.start()
            made = Cluster(own, folder)
            made.wait_until_healthy()
            yield made
        finally:
            own.stop()


@pytest.fixture(autouse=True)
def undone(cluster: Cluster) -> Iterator[None]:
    """Heal any fault left by a failed test."""
    yield
    links = cluster.links
    for owner in list(links._rules_by_owner):
        links.heal(owner)
    cluster.nodes.resume(*cluster.nodes.ids)
    for node in cluster.nodes.ids:
        if not cluster.nodes.running(node):
            cluster.nodes.start(node)


def state_of(pid: int | None) -> str:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]


def test_a_kill_takes_the_process_and_stop_brings_it_back(cluster: Cluster) -> None:
    fault = cluster.fault("kill-leader")
    before = {node: cluster.nodes.pid(node) for node in cluster.nodes.ids}
    leader = cluster.nodes.leader()
    fault.start()
    assert fault.nodes == (leader,)
    killed = before[fault.nodes[0]]
    assert killed is not None
    assert birth(killed) is None
    assert cluster.nodes.ended() == {}, "a killed node is not an unexpected exit"
    cluster.leader_but(fault.nodes[0])
    fault.stop()
    cluster.wait_until_healthy()
    after = {node: cluster.nodes.pid(node) for node in cluster.nodes.ids}
    assert {node for node in before if before[node] != after[node]} == set(fault.nodes)


@pytest.mark.slow
def test_all_are_killed_at_once(cluster: Cluster) -> None:
    fault = cluster.fault("kill-all")
    fault.start()
    assert fault.nodes == cluster.nodes.ids
    assert not any(map(cluster.nodes.running, cluster.nodes.ids))
    fault.stop()
    cluster.wait_until_healthy()


def test_a_follower_is_killed_and_pick_says_which(cluster: Cluster) -> None:
    leader = cluster.context.leader()
    others = [node for node in cluster.nodes.ids if node != leader]
    assert [cluster.fault("kill-follower", pick).follower() for pick in (0.0, 0.49, 0.5, 1.0)] == [
        others[0], others[0], others[1], others[1],
    ]  # fmt: skip


def test_a_paused_leader_stands_still_and_wakes_as_a_follower(cluster: Cluster) -> None:
    fault = cluster.fault("pause-leader")
    fault.start()
    (node,) = fault.nodes
    cluster.until(lambda: state_of(cluster.nodes.pid(node)) == "T", "it goes on")
    other = cluster.leader_but(node)
    cluster.writes(other)
    fault.stop()
    assert state_of(cluster.nodes.pid(node)) != "T"

    def follows() -> bool:
        status = cluster.nodes.status(node)
        return status is not None and status.role == "follower"

    cluster.until(follows, f"{node} does not follow")
    cluster.wait_until_healthy()


def test_a_node_that_is_paused_can_be_stopped(cluster: Cluster) -> None:
    fault = cluster.fault("pause-follower")
    fault.start()
    (node,) = fault.nodes
    process = cluster.nodes._processes[node]
    cluster.nodes.stop(node, timeout=TIMEOUT)
    assert process.returncode == 0, "it had to be killed"
    assert not cluster.nodes.running(node)
    fault.stop()  # no effect on a stopped node
    cluster.nodes.start(*fault.nodes)
    cluster.wait_until_healthy()


@pytest.mark.parametrize(
    "name", ["isolate-leader", "mute-leader", pytest.param("deaf-leader", marks=pytest.mark.slow)]
)
def test_a_leader_that_is_cut_off_loses_its_place(cluster: Cluster, name: str) -> None:
    fault = cluster.fault(name)
    fault.start()
    (node,) = fault.nodes
    other = cluster.leader_but(node)
    cluster.writes(other)
    assert not cluster.write(node, timeout=0.5), f"{node} is cut off and takes a write"
    fault.stop()
    cluster.wait_until_healthy()


def test_isolated_follower_rejects_writes_while_the_leader_continues(cluster: Cluster) -> None:
    leader = cluster.context.leader()
    fault = cluster.fault("isolate-follower")
    fault.start()
    (node,) = fault.nodes
    assert node != leader
    cluster.until(lambda: not cluster.write(node, timeout=0.5), f"{node} takes writes")
    cluster.writes(leader)
    fault.stop()
    cluster.wait_until_healthy()


def test_halves_and_pairs_are_cut_as_they_say(cluster: Cluster) -> None:
    links = cluster.links
    halves, pair = cluster.fault("halves"), cluster.fault("cut-pair")
    halves.start()
    held = {(rule.source, rule.target) for rule in links._rules_by_owner[halves]}
    one, rest = set(halves.nodes), set(cluster.nodes.ids) - set(halves.nodes)
    assert held == {(a, b) for a in one for b in rest} | {(b, a) for a in one for b in rest}
    halves.stop()
    pair.start()
    first, second = pair.nodes
    assert {(rule.source, rule.target) for rule in links._rules_by_owner[pair]} == {
        (first, second), (second, first),
    }  # fmt: skip
    pair.stop()
    assert links._rules_by_owner == {}
    cluster.wait_until_healthy()


def test_a_storm_breaks_connections_and_the_members_find_each_other_again(cluster: Cluster) -> None:
    links = cluster.links
    fault, before = cluster.fault("reconnect-storm"), links.counters().resets
    fault.start()
    cluster.until(lambda: links.counters().resets > before + 6, "no resets")
    fault.stop()
    cluster.wait_until_healthy()


def test_slow_and_lossy_links_affect_traffic(cluster: Cluster) -> None:
    links = cluster.links
    for name in ("slow-links", "lossy-links"):
        fault, before = cluster.fault(name, 0.7), links.counters().affected
        fault.start()
        cluster.until(lambda before=before: links.counters().affected > before + 10, "all is well")  # type: ignore[misc]
        fault.stop()
    cluster.wait_until_healthy()
    before = links.counters().affected
    cluster.writes(cluster.context.leader())
    assert links.counters().affected == before


def test_a_wiped_node_comes_back_as_a_voter(cluster: Cluster) -> None:
    fault = cluster.fault("wiped-node")
    fault.start()
    (node,) = fault.nodes
    place = cluster.nodes.place(node)
    assert not place.has_data()
    assert not list(place.folder.glob("*.aside-*")), "its old data takes room"
    fault.stop()
    cluster.wait_until_healthy()
    assert place.has_data()
    assert cluster.nodes._folder.known.stages[node] == "made", "it would start with --join again"
    cluster.nodes.kill(node)
    cluster.nodes.start(node)
    cluster.wait_until_healthy()


@pytest.mark.slow
def test_a_rolling_restart_takes_all_one_by_one(cluster: Cluster) -> None:
    before = {node: cluster.nodes.pid(node) for node in cluster.nodes.ids}
    leader, fault = cluster.nodes.leader(), cluster.fault("rolling-restart")
    fault.start()
    assert sorted(fault.nodes) == sorted(cluster.nodes.ids)
    assert fault.nodes[-1] == leader, "the leader goes last"
    assert all(cluster.nodes.pid(node) != pid for node, pid in before.items())
    fault.stop()
    cluster.wait_until_healthy()


def test_a_node_that_ends_by_itself_is_noticed_unless_it_may(cluster: Cluster) -> None:
    node = cluster.nodes.ids[0]
    pid = cluster.nodes.pid(node)
    assert pid is not None
    os.kill(pid, signal.SIGKILL)
    with pytest.raises(NotReached, match=f"{node} exited unexpectedly .SIGKILL"):
        cluster.monitor.sleep(10)
    cluster.nodes.expect_exit(node)
    assert cluster.nodes.ended() == {}
    cluster.nodes.start(node)
    cluster.wait_until_healthy()


def test_only_children_that_were_not_waited_for_are_signalled(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = cluster.nodes.ids[0]
    cluster.nodes.kill(node)
    sent: list[tuple[int, int]] = []
    monkeypatch.setattr(os, "kill", lambda pid, number: sent.append((pid, number)))
    monkeypatch.setattr(
        subprocess.Popen, "send_signal", lambda self, number: sent.append((self.pid, number))
    )
    cluster.nodes.kill(node)
    cluster.nodes.resume(node)
    cluster.nodes.stop(node)
    assert sent == []
    monkeypatch.undo()
    cluster.nodes.start(node)
    cluster.wait_until_healthy()


def test_a_cluster_that_is_not_ours_has_no_processes_to_touch(tmp_path: Path) -> None:
    clients = Clients(tmp_path)
    context = FaultContext(tmp_path, Members({}), clients, Monitor(clients, lambda: None, 1.0))
    with pytest.raises(AssertionError, match="only processes that the run started"):
        FAULTS["kill-all"](context, 0.5).stop()
    assert {name for name, kind in FAULTS.items() if kind.external} == {
        "kill-client",
        "pause-client",
    }
