"""Clients of a cluster that requires authentication."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from raftcoord.client import AsyncClient, Client
from raftcoord.errors import Forbidden, Malformed, Unauthenticated
from raftcoord.testing import MemoryCluster
from tests.client.transport.helpers import begin, worker


@pytest.fixture
def cluster() -> Iterator[MemoryCluster]:
    with MemoryCluster() as made:
        yield made


def test_a_credential_grants_only_its_roles(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    credential = worker(cluster, begin(cluster))
    with (
        cluster.client() as anonymous,
        pytest.raises(Unauthenticated, match="requires authentication"),
    ):
        anonymous.lock("a/1").acquire()
    with cluster.client(credential="a.b") as stranger, pytest.raises(Unauthenticated, match="know"):
        stranger.lock("a/1").acquire()
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL", credential)
    with Client(cluster.address) as client:
        with client.lock("a/1") as grant:
            grant.extend()
        with client.lock("a/1", "a/2"), client.election("a/e").lead():
            pass
        assert client.once("a/report", slot="monday")
        with pytest.raises(Forbidden, match=r"w .*'write locks b'"):
            client.lock("b").acquire()

    async def use() -> None:
        async with AsyncClient(cluster.address) as client, client.lock("a/1"):
            pass

    asyncio.run(use())


def test_a_revoked_credential_stops_working_on_open_connections(cluster: MemoryCluster) -> None:
    admin = begin(cluster)
    credential = worker(cluster, admin)
    with cluster.client(credential=credential) as client, cluster.client(credential=admin) as root:
        client.lock("a/1").acquire()
        root._core.request("DELETE", f"/v1/credentials/{credential.partition('.')[0]}")
        with pytest.raises(Unauthenticated):
            client.lock("a/2").acquire()


def test_an_invalid_credential_is_not_echoed() -> None:
    with pytest.raises(Malformed) as refused:
        Client("localhost", credential="se\ncret")
    assert "cret" not in str(refused.value)


def test_a_client_without_roles_releases_resigns_and_leaves(cluster: MemoryCluster) -> None:
    admin = begin(cluster)
    credential = worker(cluster, admin)
    with cluster.client(credential=credential) as client, cluster.client(credential=admin) as root:
        request = root._core.request
        with (
            client.lock("a/1"),
            client.lock("a/2", "a/3"),
            client.election("a/e").lead(),
            client.ring("a/r").join("m"),
        ):
            request("PUT", "/v1/identities/w", {"roles": []})
        assert not request("GET", "/v1/locks").value["locks"]
        assert request("GET", "/v1/elections/a%2Fe").value["leader"] is None
        assert not request("GET", "/v1/rings/a%2Fr").value["members"]
