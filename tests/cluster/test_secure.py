"""`up --secure`: real nodes that use TLS for peers and clients."""

from __future__ import annotations

import asyncio
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcoord.client import AsyncClient, Client, Misused
from raftcoord.errors import Malformed
from raftcoord.local.http import NoResponse, request
from raftcoord.simple import DistributedLock
from tests.cluster.harness import LocalCluster, wait_for

pytest.importorskip("cryptography")


class Secure:
    """A secure cluster with its URLs and its CA."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self.screen = cluster.up("--secure")
        self.ca = cluster.folder / "tls" / "ca.pem"
        ports = range(cluster.port, cluster.port + 3)
        self.urls = [f"https://127.0.0.1:{port}" for port in ports]

    @property
    def leader(self) -> str:
        return self.urls[int(self.cluster.status()["leader"].removeprefix("n")) - 1]


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secure]:
    made = LocalCluster(tmp_path_factory.mktemp("secure"), fake=False)
    try:
        yield Secure(made)
    finally:
        made.close()


def test_a_client_follows_the_leader_and_outlives_it(secure: Secure) -> None:
    leader = secure.leader
    others = [url for url in secure.urls if url != leader]
    with Client(others[0], ca=secure.ca) as client, client.lock("orders") as grant:
        wait_for(
            lambda: client._core.connection.nodes._leader_url == leader,
            "the client is at the leader",
        )
        killed = secure.cluster.status()["leader"]
        secure.cluster.run("kill", killed)
        with client.lock("other") as more:
            assert more.token > grant.token
        assert grant.remaining() > 0
    secure.screen.shows(f"{killed} is back")


def test_an_async_client_too(secure: Secure) -> None:
    async def take() -> int:
        async with AsyncClient(secure.urls, ca=secure.ca) as client:
            async with client.lock("async") as grant:
                return grant.token

    assert asyncio.run(take()) > 0


def test_the_authority_can_be_in_the_environment(
    secure: Secure, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAFTCOORD_CA", str(secure.ca))
    with Client(secure.urls) as client, client.lock("a"):
        pass
    with DistributedLock(f"{secure.urls[0]}/lock", key="b", expire=60):
        pass


def test_clients_without_the_ca_or_tls_cannot_connect(secure: Secure) -> None:
    with Client(secure.urls) as client:
        with pytest.raises(Misused, match=r"is not trusted here: .*RAFTCOORD_CA"):
            client.lock("a").acquire()
    with pytest.raises(Malformed, match=r"ca is given, and http://.* is not encrypted"):
        Client(secure.urls[0].replace("https", "http"), ca=secure.ca)
    with pytest.raises(Malformed, match=r"nowhere\.pem cannot be used: No such file"):
        Client(secure.urls, ca="nowhere.pem")
    with pytest.raises(NoResponse):
        asyncio.run(request(secure.cluster.port, "GET", "/v1/status"))


def test_the_examples_it_prints_work(secure: Secure) -> None:
    examples = re.findall(r"^  (curl .*)$", secure.screen.text, re.M)
    answers = [
        subprocess.run(["sh", "-c", example], capture_output=True, text=True).stdout
        for example in examples
    ]
    assert '"token":' in answers[0]
    assert '"holders":[{"owner":"me"' in answers[1]
    assert '"ready":true' in answers[2]


@pytest.mark.slow
def test_it_stays_secure_and_a_cluster_can_become_so(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, fake=False)
    try:
        cluster.run("up", "--port", str(cluster.port), "--nodes", "1", "--detach")
        cluster.run("down")
        assert "  n1  https://" in cluster.run("up", "--detach", "--secure").stdout
        cluster.run("down")
        certificate = (cluster.folder / "tls" / "n1.pem").read_bytes()
        assert "  n1  https://" in cluster.run("up", "--detach").stdout
        assert [node["url"][:8] for node in cluster.status()["nodes"]] == ["https://"]
        assert (cluster.folder / "tls" / "n1.pem").read_bytes() == certificate
        cluster.run("down")
        cluster.run("wipe", "--yes")
        assert not cluster.folder.exists()
    finally:
        cluster.close()
