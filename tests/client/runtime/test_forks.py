"""Clients in a child process that `os.fork` made."""

from __future__ import annotations

import asyncio

import pytest

from raftcoord.client import AlreadyHeld, AsyncClient, Client, LockTimeout, Misused
from tests.client.harness import InspectedCluster
from tests.client.runtime.helpers import in_child


def test_a_forked_child_uses_its_parents_client(cluster: InspectedCluster) -> None:
    """Workers of gunicorn or uWSGI do this if the program creates its client at import."""
    client, ring = Client(cluster.address), Client(cluster.address).ring("ring")
    lock, election = client.lock("a"), client.election("a")
    ring.configure()
    with ring.join("m1"):
        assert ring.get("key") == "m1"

    def scenario() -> None:
        with lock as grant, election.lead():
            assert grant.owner != owner
            assert [each["owner"] for each in lock.contenders()["holders"]] == [grant.owner]
            with pytest.raises(AlreadyHeld):
                client.lock("a").acquire()
        assert ring.get("key") is None, "the child must not use the parent's snapshot"
        assert not client.once("report", "today")

    assert client.once("report", "today")
    with lock as grant:
        owner = grant.owner
    in_child(scenario)
    with lock:
        in_child(client.close)
        assert lock.owned()
    client.close()


def test_a_forked_child_cannot_use_its_parents_grants(cluster: InspectedCluster) -> None:
    with Client(cluster.address) as client, client.lock("a") as grant:
        transaction = client.transaction(["db"]).__enter__()

        def scenario() -> None:
            assert grant.remaining() == 0
            for use in (grant.release, transaction.commit):
                with pytest.raises(Misused, match="parent of this forked process") as refused:
                    use()
                assert refused.value.fields["reason"] == "forked"
            with pytest.raises(LockTimeout):
                client.lock("a", wait=0).acquire()

        in_child(scenario)
        grant.ensure_held()
        assert cluster.holders("a") == [grant.owner]
        transaction.rollback()


def test_a_forked_child_is_warned_that_a_rings_on_change_stays_in_the_parent(
    cluster: InspectedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    def look_up() -> None:
        ring.get("key")
        assert "on_change of ring r" in caplog.text

    def watch_again() -> None:
        ring.watch(print)
        assert not caplog.text

    with Client(cluster.address) as client:
        ring = client.ring("r")
        ring.watch(print)
        in_child(look_up)
        in_child(watch_again)


def test_an_async_client_made_before_a_fork(cluster: InspectedCluster) -> None:
    client = AsyncClient(cluster.address)

    async def use() -> None:
        async with client, client.lock("a", wait=0):
            pass

    in_child(lambda: asyncio.run(use()))
    asyncio.run(use())
