"""Keys that end with their client."""

from __future__ import annotations

import queue
from typing import Any

import pytest

from raftcoord.client import Client, OutcomeUnknown, leases
from raftcoord.client.keys import ephemeral
from tests.client.harness import WAIT_TIMEOUT, Driver, InspectedCluster
from tests.client.proxy import FaultyProxy
from tests.client.transport.helpers import found_cluster


@pytest.fixture
def eager(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make clients close a session as soon as it holds nothing."""
    monkeypatch.setattr(leases, "CHECK_INTERVAL", 0.01)
    monkeypatch.setattr(leases, "IDLE_TIMEOUT", 0.05)


def sessions(cluster: InspectedCluster) -> set[int]:
    """Return the ids of the open sessions."""
    return cluster.do(lambda server: set(server.machine.sessions.table.rows))


def test_a_key_ends_quietly_when_its_client_is_closed(
    driver: Driver, caplog: pytest.LogCaptureFixture
) -> None:
    lost: list[str] = []

    async def scenario(driver: Driver) -> None:
        await driver.call(driver.client.keys.put("a", 1, ephemeral=True, on_lost=lost.append))
        assert len(other.keys.list()) == 1

    with driver.cluster.client() as other:
        driver.run(scenario)
        assert (other.keys.list(), lost, caplog.messages) == ([], [], [])


def test_a_lost_session_is_reported_and_no_key_is_revived(
    driver: Driver, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(driver: Driver) -> None:
        keys, call, lost = driver.client.keys, driver.call, list[str]()

        def register(key: str) -> Any:
            return keys.put(key, 1, ephemeral=True, ttl=10, if_version=0, on_lost=register)

        for key in ("deleted", "permanent", "web/silent"):
            await call(keys.put(key, 1, ephemeral=True, ttl=10, on_lost=lost.append))
        await call(keys.delete("deleted"))
        await call(keys.put("permanent", 2))
        await call(register("web/back"))
        with driver.cluster.client() as other:
            for _ in range(2):
                driver.cluster.advance(11)
                await driver.until(lambda: bool(lost and other.keys.get("web/back")))
        assert [entry.key for entry in await call(keys.list())] == ["permanent", "web/back"]
        assert lost == ["web/silent"]
        assert "web/silent" in caplog.text

    driver.run(scenario)


def test_a_key_outlasts_an_outage_that_ends_a_lock_with_the_same_ttl(
    cluster: InspectedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    found: queue.Queue[Any] = queue.Queue()
    with cluster.client() as client, cluster.client() as other:
        client.keys.put(
            "a", 1, ephemeral=True, ttl=2, on_lost=lambda key: found.put(other.keys.entry(key))
        )
        grant = client.lock("a", ttl=2).acquire()
        cluster.stop_leading()  # the cluster's time stands still, so the sessions survive there
        cluster.until(lambda _: grant.lost.is_set() and "may have ended" in caplog.text)
        cluster.lead_again()
        cluster.until(lambda server: not server.machine.locks.get("a").holders)
        assert (other.keys.get("a"), found.empty()) == (1, True)
        cluster.advance(3)
        assert found.get(timeout=WAIT_TIMEOUT) is None


def test_a_key_is_lost_if_the_nodes_reject_its_client_for_a_whole_ttl(
    cluster: InspectedCluster,
) -> None:
    lost: queue.Queue[str] = queue.Queue()
    with cluster.client() as client:
        client.keys.put("a", 1, ephemeral=True, ttl=2, on_lost=lost.put)
        cluster.do(lambda server: found_cluster(server, "unrelated", ancestor="another"))
        cluster.hang_up()
        assert lost.get(timeout=WAIT_TIMEOUT) == "a"


def test_a_put_replaces_a_session_that_has_ended_unnoticed(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        keys = driver.client.keys
        await driver.call(keys.put("a", 1, ephemeral=True, ttl=600))
        (first,) = sessions(driver.cluster)
        driver.request_as_operator("DELETE", f"/v1/sessions/{first}")
        await driver.call(keys.put("b", 1, ephemeral=True, ttl=600))
        assert (await driver.call(keys.entry("b"))).session > first

    driver.run(scenario)


def test_a_full_session_is_followed_by_another(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "MAX_RESOURCES", 3)
    with cluster.client() as client:
        for value in range(5):
            client.keys.put("a", value, ephemeral=True)
        assert len(sessions(cluster)) == 1
        for key in "bcd":
            client.keys.put(key, 0, ephemeral=True)
        assert len({entry.session for entry in client.keys.list()}) == 2


@pytest.mark.usefixtures("eager")
def test_a_session_stays_open_exactly_while_it_has_keys(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(ephemeral, "CHECK_INTERVAL", 0.01)
    with cluster.client() as client, cluster.client() as other:
        client.keys.put("kept", 1, ephemeral=True, ttl=600)
        kept = sessions(cluster)
        for key in ("deleted", "replaced"):
            client.keys.put(key, 1, ephemeral=True, ttl=300)
        other.keys.commit({"replaced": 2}, delete="deleted")
        cluster.until(lambda server: set(server.machine.sessions.table.rows) == kept)
        assert sorted(message.split()[-1] for message in caplog.messages) == ["deleted", "replaced"]
        assert client.keys.delete_prefix("kept") == 1
        cluster.until(lambda server: not server.machine.sessions.table.rows)


def test_the_check_does_not_take_a_lost_session_for_a_deletion(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ephemeral, "CHECK_INTERVAL", 0.001)
    lost: queue.Queue[str] = queue.Queue()
    with cluster.client() as client:
        client.keys.put("a", 1, ephemeral=True, ttl=600, on_lost=lost.put)
        cluster.do(lambda server: server.node.advance(601_000))
        reads = cluster.do(lambda server: server.node.barriers)
        cluster.until(lambda server: server.node.barriers > reads + 2)
        cluster.advance(0)
        assert lost.get(timeout=WAIT_TIMEOUT) == "a"


@pytest.mark.parametrize("moves", [False, True])
@pytest.mark.usefixtures("eager")
def test_a_put_with_an_unknown_outcome_keeps_its_session(
    cluster: InspectedCluster, moves: bool
) -> None:
    with cluster.client() as client, FaultyProxy(cluster.address) as proxy:
        with Client(proxy.address, retry_timeout=1) as unsure:
            if moves:
                unsure.keys.put("a", 0, ephemeral=True, ttl=60)
            proxy.plan = lambda method, path: "error page" if path == "/v1/keys:commit" else None
            with pytest.raises(OutcomeUnknown):
                unsure.keys.put("a", 1, ephemeral=True, ttl=600)
            kept = sessions(cluster)
            with unsure.lock("idle afterwards", ttl=300):
                pass
            cluster.until(lambda server: set(server.machine.sessions.table.rows) <= kept)
            assert client.keys.get("a") == 1
