"""Rotation of the credential of a running client."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.client import Client
from raftcoord.client.transport import credentials
from raftcoord.errors import Malformed, Unauthenticated
from raftcoord.testing import MemoryCluster
from tests.client.proxy import FaultyProxy
from tests.client.transport.helpers import begin, worker


class Team:
    """Identity with write access under a/, whose current credential is in `file`."""

    def __init__(self, cluster: MemoryCluster, file: Path) -> None:
        self.cluster, self.file = cluster, file
        admin = begin(cluster)
        self.credential = worker(cluster, admin)
        self.root = cluster.client(credential=admin)
        file.write_text(f"{self.credential}\n")

    def revoke(self) -> None:
        """Replace `credential` in the cluster, but not in the file."""
        request, old = self.root._core.request, self.credential
        self.credential = request("POST", "/v1/identities/w/credentials", {}).value["credential"]
        request("DELETE", f"/v1/credentials/{old.partition('.')[0]}")

    def rotate(self, encoding: str = "utf-8") -> None:
        self.revoke()
        self.file.write_text(f"{self.credential}\r\n", encoding)

    def lock(self, name: str) -> Any:
        return self.root._core.request("GET", f"/v1/locks/{name.replace('/', '%2F')}").value


@pytest.fixture
def team(tmp_path: Path) -> Iterator[Team]:
    with MemoryCluster() as cluster:
        made = Team(cluster, tmp_path / "credential")
        with made.root:
            yield made


def renew(client: Client) -> list[str | None]:
    """Renew the client's sessions now, and return the error of each."""
    leases = client._core.leases
    client._core.background.run(leases.renew_all())
    return [lease.last_error for lease in leases._renewers]


def test_a_path_in_a_string_is_named_as_the_cause(team: Team) -> None:
    with team.cluster.client(credential=str(team.file)) as client:
        with pytest.raises(Unauthenticated, match="it names a file"):
            client.keys.get("a/1")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_rotation_keeps_lock_and_session(team: Team, encoding: str) -> None:
    with team.cluster.client(credential=team.file) as client:
        with client.lock("a/1", ttl=600) as grant:
            team.rotate(encoding)
            assert renew(client) == [None]
            assert team.lock("a/1")["holders"][0]["token"] == grant.token
            team.rotate()  # the release is the first request to be rejected
        assert not team.lock("a/1")["holders"]
        team.rotate()
        assert client.lock("a/1", ttl=600).acquire(wait=0)


@pytest.mark.parametrize("names", [("a/1",), ("a/1", "a/2")])
def test_rotation_keeps_wait(team: Team, names: tuple[str, ...]) -> None:
    with team.cluster.client(credential=team.file) as client, ThreadPoolExecutor(1) as pool:
        with team.root.lock("a/1"):
            waiting = pool.submit(client.lock(*names).acquire, wait=600)
            wait_for(lambda: team.lock("a/1")["queue"], "the client waits")
            team.rotate()
        assert waiting.result().token == team.lock("a/1")["holders"][0]["token"]


@pytest.mark.parametrize("sockets", [True, False])
def test_rotation_keeps_watch(team: Team, sockets: bool) -> None:
    with (
        FaultyProxy(team.cluster.address) as proxy,
        Client(team.cluster.address if sockets else proxy.address, credential=team.file) as client,
        client.watch("locks/a/") as watch,
    ):
        for name in ("a/1", "a/2"):
            team.rotate()
            team.root.lock(name).acquire()
            assert next(watch).path == f"locks/{name}"


def test_async_client_takes_function(team: Team) -> None:
    async def use() -> None:
        async with team.cluster.async_client(credential=lambda: team.credential) as client:
            team.revoke()  # the handshake is rejected
            async with client.lock("a/1"):
                team.revoke()
            assert not team.lock("a/1")["holders"]

    asyncio.run(use())


def test_working_credential_is_not_reloaded(team: Team) -> None:
    values = [team.credential]
    with team.cluster.client(credential=values.pop) as client, client.lock("a/1"):
        values.append("mistyped")
        assert renew(client) == [None]
    assert values == ["mistyped"]


def test_source_may_be_empty_fail_block_or_lag(
    team: Team, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(credentials, "STUCK_AFTER", 0.05)
    old, finished = team.credential, threading.Event()
    steps: list[Callable[[], Any]] = [
        lambda: old,
        str,
        lambda: 1 / 0,
        finished.wait,
        lambda: old,
        lambda: team.credential[:20],
    ]

    def load() -> Any:
        return steps.pop(0)() if steps else team.credential

    try:
        with team.cluster.client(credential=load, retry_timeout=60) as client:
            assert client.once("a/job", slot="1")
            team.revoke()
            assert client.once("a/job", slot="2")
    finally:
        finished.set()
    assert "reloading it failed: ZeroDivisionError" in caplog.text


def test_client_without_replacement_is_evicted(team: Team) -> None:
    with team.cluster.client(credential=team.file) as client:
        assert client.once("a/job", slot="1")
        client._core.connection.retry_timeout = 0.1
        team.revoke()
        with pytest.raises(Unauthenticated):
            client.once("a/job", slot="2")
    # A credential that has never worked fails without waiting for another.
    with (
        team.cluster.client(credential=team.file, retry_timeout=3_600) as client,
        pytest.raises(Unauthenticated),
    ):
        client.once("a/job", slot="2")


def test_file_from_environment(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(team.file.parent)
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL_FILE", team.file.name)
    team.file.write_text("")
    with Client(team.cluster.address) as client:
        monkeypatch.chdir("/")
        team.rotate()
        assert client.once("a/job", slot="1")
    with pytest.raises(Malformed, match="credential cannot be read"):
        Client(team.cluster.address)


@pytest.mark.parametrize("source", [b"a.b", 7, asyncio.sleep, lambda: b"a.b"])
def test_wrong_type_of_source(source: Any) -> None:
    with pytest.raises(TypeError, match="credential must be a string"):
        Client(credential=source)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_child_that_was_forked_during_reload_rotates(team: Team) -> None:
    with team.cluster.client(credential=team.file) as client:
        team.rotate()
        with client._core.credential._lock:
            if not (child := os.fork()):
                try:
                    os._exit(not client.once("a/job", slot="1"))
                finally:
                    os._exit(2)
        assert os.waitpid(child, 0)[1] == 0
