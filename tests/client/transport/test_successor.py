"""Clients of a cluster that is replaced by a successor restored from its state."""

from __future__ import annotations

import pytest

from raftcoord.client import Client, Misused
from raftcoord.contrib.sql.identity import prefix_of
from raftcoord.machine.successor import LEAP
from raftcoord.testing.server import InMemoryServer
from tests.client.harness import Driver, InspectedCluster, next_change
from tests.client.transport.helpers import backup_of, found_cluster


def test_a_client_switches_to_the_successor(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        former = await driver.call(driver.client.lock("a", ttl=2).acquire())
        async with driver.inside(driver.client.ring("cache").join("cache-1", ttl=2)):
            driver.cluster.do(lambda server: found_cluster(server, "test-2"))
            driver.cluster.hang_up()
            await driver.until(former.lost.is_set)
            async with driver.inside(driver.client.lock("b", ttl=2)) as grant:  # "a" stays closed
                assert grant.token > LEAP > former.token
            await driver.until(lambda: driver.cluster.do(_members) == 1)

    driver.run(scenario)


def _rings(server: InMemoryServer) -> int:
    return len(server.machine.rings.table)


def _members(server: InMemoryServer) -> int:
    return len(server.machine.rings.members)


def test_a_client_stays_with_its_cluster_while_that_has_a_leader(
    cluster: InspectedCluster,
) -> None:
    """An operator tested a backup at a known address, or wrongly assumed the majority was lost."""
    with InspectedCluster() as tried:
        tried.do(lambda server: found_cluster(server, "test-2"))
        with Client(cluster.address, retry_timeout=10) as client:
            client.once("any", "slot")
            client._core.connection.nodes.urls += (f"http://{tried.address}",)
            for number in range(5):
                cluster.hang_up()
                client.ring(f"r{number}").configure()
            assert cluster.do(_rings) == 5
            cluster.stop_leading()
            client.ring("other").configure()
            assert tried.do(_rings) == 1


def test_parts_in_databases_are_named_after_the_cluster_that_decides(
    cluster: InspectedCluster,
) -> None:
    with cluster.client() as client:
        early = cluster.do(backup_of)
        first = prefix_of(client)
        cluster.do(lambda server: found_cluster(server, "test-2"))
        cluster.hang_up()
        client.once("any", "slot")
        assert prefix_of(client) == first, "the identity is in the backup"
        cluster.do(lambda server: found_cluster(server, "test-3", backup=early))
        cluster.hang_up()
        client.once("any", "slot")
        assert prefix_of(client).startswith("raftcoord:test-3-")


def test_a_client_rejects_an_unrelated_cluster(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.lock("a")):
            pass
        driver.cluster.do(lambda server: found_cluster(server, "else", ancestor="another"))
        driver.cluster.hang_up()
        with pytest.raises(Misused, match=r"cluster else.* test"):
            await driver.call(driver.client.lock("a").acquire())

    driver.run(scenario)


def test_a_watch_resyncs_with_the_successor(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        watch = await driver.call(driver.client.watch("rings/").ready())
        driver.put("/v1/rings/kept")
        assert (await next_change(driver, watch)).path == "rings/kept"
        driver.cluster.do(lambda server: found_cluster(server, "test-2"))
        driver.cluster.hang_up()
        change = await next_change(driver, watch)
        assert change.kind == "resync"
        assert [ring["name"] for ring in change.data["state"]["rings"]] == ["kept"]
        driver.put("/v1/rings/other")
        assert (await next_change(driver, watch)).path == "rings/other"
        await driver.call(watch.close())

    driver.run(scenario)


def test_a_watch_resumes_in_a_successor_with_the_same_name(
    cluster: InspectedCluster,
) -> None:
    """A single-node cluster may keep its name."""
    cluster.do(lambda server: found_cluster(server, "test"))
    with cluster.client() as client:
        watch = client.watch("rings/").ready()
        for name in ("a", "b"):
            client.ring(name).configure()
            assert next(watch).path == f"rings/{name}"
            cluster.hang_up()
        watch.close()
