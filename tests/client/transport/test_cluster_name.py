"""Clients and commands that are told their cluster's name, next to another cluster."""

from __future__ import annotations

import os
import pickle
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftcoord.client import Client, Misused, Unavailable
from raftcoord.errors import Malformed, NotReady
from raftcoord.local.commands.welcome import next_steps
from raftcoord.local.data.layout import INSTALLED, ClusterLayout, free_port
from raftcoord.server.connections.server import HttpServer
from raftcoord.shared.cluster_name import VARIABLE
from raftcoord.simple import DistributedLock, DistributedTransaction
from raftcoord.testing import MemoryCluster
from tests.cli.helpers import run
from tests.client.harness import Driver, InspectedCluster, next_change
from tests.client.proxy import FaultyProxy
from tests.client.transport.helpers import begin, found_cluster

MISMATCH = "belongs to cluster staging, not test"


@pytest.fixture(autouse=True)
def _restore_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, "")  # --cluster exports its value


@pytest.fixture
def staging() -> Iterator[InspectedCluster]:
    with InspectedCluster() as made:
        made.do(lambda server: setattr(server.node, "cluster", "staging"))
        yield made


@pytest.fixture
def ignored_header(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the nodes behave like those before 0.5.0."""
    monkeypatch.setattr(HttpServer, "_check_cluster", lambda *_: None)


def revision(cluster: MemoryCluster) -> int:
    return cluster.do(lambda server: server.machine.revision)


def restore(cluster: MemoryCluster) -> None:
    cluster.do(lambda server: found_cluster(server, "test-2"))
    cluster.hang_up()


def route(proxy: FaultyProxy, choose: Callable[[str], MemoryCluster]) -> None:
    """Let a proxy choose the cluster by the path of each request."""
    proxy.plan = lambda _, path: setattr(proxy, "node", choose(path).address)


@pytest.mark.usefixtures("ignored_header")
def test_new_clients_skip_another_cluster(
    cluster: InspectedCluster, staging: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(VARIABLE, ' "test" ')
    for number in range(20):
        with Client([staging.address, cluster.address]) as client:
            watch = client.watch("rings/").ready()
            client.ring(f"r{number}").configure()
            assert next(watch).path == f"rings/r{number}"
            watch.close()
    assert revision(staging) == 0


def test_a_client_with_only_other_clusters_names_both(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        with pytest.raises(Misused, match=f"cluster test, not Test.*{VARIABLE}") as raised:
            await driver.call(driver.client.lock("a").acquire())
        assert raised.value.fields["reason"] == "foreign"

    driver.run(scenario, cluster="Test")
    assert revision(driver.cluster) == 0


def test_a_client_waits_for_its_own_cluster(staging: InspectedCluster) -> None:
    addresses = [staging.address, f"127.0.0.1:{free_port(1)}"]
    with Client(addresses, cluster="test", retry_timeout=1) as client, pytest.raises(Unavailable):
        client.once("any", "slot")
    assert revision(staging) == 0


def test_the_name_explains_a_rejected_credential(staging: InspectedCluster) -> None:
    begin(staging)
    with staging.client(cluster="test", credential="a.b") as client:
        with pytest.raises(Misused, match=MISMATCH):
            client.once("any", "slot")


@pytest.mark.parametrize("name", ["two words", "a\r\nb", "é", 7])
def test_an_impossible_name_is_rejected(name: str) -> None:
    for create in (Client, DistributedLock, DistributedTransaction):
        with pytest.raises(Malformed, match="cluster"):
            create(cluster=name)


def test_only_a_running_client_follows_a_restore(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        # The background connection of an `AsyncClient` has not been used yet.
        watch = await driver.call(driver.client.watch("rings/").ready())
        restore(driver.cluster)
        assert (await next_change(driver, watch)).kind == "resync"
        async with driver.inside(driver.client.lock("a")):
            assert driver.cluster.holders("a")
        await driver.call(watch.close())

    driver.run(scenario, cluster="test")
    with driver.cluster.client(cluster="test") as new, pytest.raises(Misused, match="restored"):
        new.once("any", "slot")


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_continues_with_the_cluster_of_its_parent(
    cluster: InspectedCluster, staging: InspectedCluster
) -> None:
    with Client([cluster.address, staging.address], cluster="test") as client:
        client.once("any", "first")
        restore(cluster)
        client.once("any", "second")
        before = revision(cluster)
        for number in range(8):
            if not (child := os.fork()):
                try:
                    client.once("any", str(number))
                finally:
                    os._exit(0)
            os.waitpid(child, 0)
    assert (revision(cluster), revision(staging)) == (before + 8, 0)


def test_a_proxy_cannot_divert_a_request(
    cluster: InspectedCluster, staging: InspectedCluster
) -> None:
    with FaultyProxy(cluster.address) as proxy, Client(proxy.address, cluster="test") as client:
        targets = [staging, staging]
        route(proxy, lambda path: targets.pop() if targets and "once" in path else cluster)
        assert client.once("any", "slot")
    assert (targets, revision(cluster), revision(staging)) == ([], 1, 0)


def test_a_client_without_websockets_follows_a_restore(cluster: InspectedCluster) -> None:
    with FaultyProxy(cluster.address) as proxy, Client(proxy.address, cluster="test") as client:
        client.once("any", "first")
        restore(cluster)
        assert client.once("any", "second")


def test_a_memory_cluster_ignores_the_variable(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(driver: Driver) -> None:
        assert await driver.call(driver.client.once("any", "slot"))

    monkeypatch.setenv(VARIABLE, "production")
    driver.run(scenario)


def test_the_local_cluster_says_to_unset_the_variable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.local.commands.welcome.nodes_of", lambda *_: [])
    places = ClusterLayout(tmp_path, INSTALLED)
    assert VARIABLE not in next_steps(places, detached=True)
    monkeypatch.setenv(VARIABLE, "production")
    assert f"unset {VARIABLE}" in next_steps(places, detached=True)


# The simple classes.


@pytest.mark.usefixtures("ignored_header")
def test_simple_classes_check_the_status(
    staging: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"http://{staging.address}"
    copied = pickle.loads(pickle.dumps(DistributedLock(url, timeout=0.2, cluster="test")))
    with pytest.raises(NotReady, match=MISMATCH):
        copied.acquire()
    monkeypatch.setenv(VARIABLE, "test")
    with pytest.raises(NotReady, match=MISMATCH):
        DistributedTransaction(url, timeout=0.2).prepare()
    assert revision(staging) == 0
    assert DistributedTransaction(url, cluster="").prepare()


def test_a_simple_lock_works_behind_a_proxy_that_hides_the_status(
    cluster: InspectedCluster, staging: InspectedCluster
) -> None:
    with FaultyProxy(staging.address) as proxy:
        proxy.plan = lambda _, path: None if path == "/lock" else "unsent"
        lock = DistributedLock(f"http://{proxy.address}", timeout=0.5, cluster="test")
        with pytest.raises(NotReady, match="staging"):
            lock.acquire()
        proxy.node = cluster.address
        assert lock.acquire()
    assert revision(staging) == 0


def test_only_a_used_simple_lock_follows_a_restore(cluster: InspectedCluster) -> None:
    url = f"http://{cluster.address}"
    used, new = (DistributedLock(url, timeout=0.5, cluster="test") for _ in range(2))
    used.acquire()
    used.release()  # or the restore would keep the lock closed
    restore(cluster)
    with pytest.raises(NotReady, match="restored"):
        new.acquire()
    assert used.acquire()


# The command line.


@pytest.mark.usefixtures("ignored_header")
@pytest.mark.parametrize(
    "command",
    [
        "key put a b",
        "lock run a -- true",
        "status --json",
        "cluster show",
        "cluster can-stop",
        "snapshot save FILE --prune 1s",
    ],
)
def test_commands_reject_another_cluster(
    staging: InspectedCluster, command: str, tmp_path: Path
) -> None:
    words = command.replace("FILE", str(tmp_path / "a.snap")).split()
    output = run("--nodes", staging.address, "--cluster", "test", *words, code=Misused.exit_code)
    assert MISMATCH in output
    assert (revision(staging), list(tmp_path.iterdir())) == (0, [])


@pytest.mark.parametrize("name", ["", "test"])
@pytest.mark.parametrize("has_access_control", [False, True])
def test_cluster_show_fails_if_its_addresses_disagree(
    cluster: InspectedCluster, staging: InspectedCluster, name: str, has_access_control: bool
) -> None:
    if has_access_control:
        begin(staging)
    show = ("cluster", "show", "--cluster", name, "--nodes")
    run(*show, cluster.address)
    output = run(*show, f"{cluster.address},{staging.address}", code=1)
    assert "another cluster" in output
    assert "staging" in output
