"""Clients of a cluster that is replaced by a successor restored from its state."""

from __future__ import annotations

import pytest

from raftcoord.client import Client, Misused
from raftcoord.contrib.postgres.identity import prefix_of
from raftcoord.machine.fork import LEAP, Successor
from raftcoord.testing.server import InMemory
from tests.client.harness import Face, Site, following


def fork_cluster(
    house: InMemory, name: str, *, ancestor: str | None = None, backup: bytes | None = None
) -> None:
    """Replace the cluster with a successor, as a restore does."""
    made = Successor()
    made.restore([packed(house)] if backup is None else [backup])
    house.machine.restore(made.fork_cluster(ancestor or house.node.cluster))
    house.node.applied, house.node.cluster = house.machine.applied, name


def packed(house: InMemory) -> bytes:
    """Return a backup of the server's state."""
    return b"".join(house.machine.pack())


def test_it_goes_on_with_the_successor(face: Face) -> None:
    async def story(face: Face) -> None:
        former = await face.do(face.client.lock("a", ttl=2).acquire())
        async with face.inside(face.client.ring("cache").join("cache-1", ttl=2)):
            face.site.do(lambda house: fork_cluster(house, "test-2"))
            face.site.hang_up()
            await face.until(former.lost.is_set)
            async with face.inside(face.client.lock("a", ttl=2)) as grant:
                assert grant.token > LEAP > former.token
            await face.until(lambda: face.site.do(_members) == 1)

    face.tell(story)


def _rings(house: InMemory) -> int:
    return len(house.machine.rings.table)


def _members(house: InMemory) -> int:
    return len(house.machine.rings.members)


def test_it_stays_with_its_own_cluster_while_that_can_do_something(here: Site) -> None:
    """An operator tested a backup at a known address, or wrongly assumed the majority was lost."""
    with Site() as tried:
        tried.do(lambda house: fork_cluster(house, "test-2"))
        with Client(here.address, patience=10) as client:
            client.once("any", "slot")
            client._core.caller._urls += (f"http://{tried.address}",)
            for number in range(5):
                here.hang_up()
                client.ring(f"r{number}").configure()
            assert here.do(_rings) == 5
            here.stop_leading()
            client.ring("other").configure()
            assert tried.do(_rings) == 1


def test_parts_in_databases_are_named_after_the_cluster_that_decides(here: Site) -> None:
    with here.client() as client:
        early = here.do(packed)
        first = prefix_of(client)
        here.do(lambda house: fork_cluster(house, "test-2"))
        here.hang_up()
        client.once("any", "slot")
        assert prefix_of(client) == first, "its word is in the backup"
        here.do(lambda house: fork_cluster(house, "test-3", backup=early))
        here.hang_up()
        client.once("any", "slot")
        assert prefix_of(client).startswith("raftcoord:test-3-")


def test_it_does_not_go_over_to_a_stranger(face: Face) -> None:
    async def story(face: Face) -> None:
        async with face.inside(face.client.lock("a")):
            pass
        face.site.do(lambda house: fork_cluster(house, "else", ancestor="another"))
        face.site.hang_up()
        with pytest.raises(Misused, match="belongs to cluster else, not test: make a new client"):
            await face.do(face.client.lock("a").acquire())

    face.tell(story)


def test_a_watch_is_told_what_there_is(face: Face) -> None:
    async def story(face: Face) -> None:
        watch = await face.do(face.client.watch("rings/").ready())
        face.put("/v1/rings/kept")
        assert (await following(face, watch)).path == "rings/kept"
        face.site.do(lambda house: fork_cluster(house, "test-2"))
        face.site.hang_up()
        change = await following(face, watch)
        assert change.kind == "resync"
        assert [ring["name"] for ring in change.data["state"]["rings"]] == ["kept"]
        face.put("/v1/rings/other")
        assert (await following(face, watch)).path == "rings/other"
        await face.do(watch.close())

    face.tell(story)


def test_a_watch_goes_on_in_a_cluster_that_has_its_ancestors_name(here: Site) -> None:
    """A single-node cluster may keep its name."""
    here.do(lambda house: fork_cluster(house, "test"))
    with here.client() as client:
        watch = client.watch("rings/").ready()
        for name in ("a", "b"):
            client.ring(name).configure()
            assert next(watch).path == f"rings/{name}"
            here.hang_up()
        watch.close()
