"""A `MemoryCluster` in a shell that exports the name of the developer's real cluster."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator

import pytest

from raftcoord.client import AsyncClient, Client, Misused
from raftcoord.errors import NotReady
from raftcoord.shared.cluster_name import VARIABLE
from raftcoord.simple import DistributedLock
from raftcoord.testing import MemoryCluster
from tests.project.runner import ROOT
from tests.testing.user_project import other_cluster


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[MemoryCluster]:
    monkeypatch.setenv(VARIABLE, ' "orders" ')
    with MemoryCluster() as made:
        yield made


def test_clients_accept_the_cluster(cluster: MemoryCluster) -> None:
    async def take() -> None:
        async with AsyncClient(cluster.address) as client, client.lock("a"):
            pass

    asyncio.run(take())
    with Client(cluster.address) as client:
        client.keys.put("a", 1)
        cluster.hang_up()
        assert client.keys.get("a") == 1
    lock = DistributedLock(f"http://{cluster.address}/lock", key="a", timeout=2)
    for _ in range(2):
        with lock:
            pass


@pytest.mark.parametrize("command", ["cluster show", "status", "lock run a -- echo"])
def test_commands_accept_the_cluster(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setenv("RAFTCOORD_NODES", cluster.address)
    words = [sys.executable, "-m", "raftcoord", *command.split()]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr


def test_name_in_an_argument_is_still_checked(cluster: MemoryCluster) -> None:
    with cluster.client(cluster="test") as client, client.lock("a"):
        pass
    for name in ("orders", "other"):
        with cluster.client(cluster=name) as client:
            with pytest.raises(Misused, match=f"cluster test, not {name}"):
                client.keys.put("a", 1)


def test_name_that_a_test_exports_is_still_checked(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(VARIABLE, "other")
    with Client(cluster.address) as client, pytest.raises(Misused, match="test, not other"):
        client.keys.put("a", 1)


@pytest.mark.usefixtures("cluster")
def test_other_clusters_are_still_checked() -> None:
    with other_cluster("staging") as staging:
        with Client(staging.address) as client, pytest.raises(Misused, match="staging, not orders"):
            client.keys.put("a", 1)
        with pytest.raises(NotReady, match="staging, not orders"):
            DistributedLock(f"http://{staging.address}/lock", key="a", timeout=0.2).acquire()
