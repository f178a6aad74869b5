"""Rings with partitions, as the HTTP API shows them."""

import pytest

from tests.server.harness import in_loop, served
from tests.server.routes.ring_watches_helpers import RING, watching

NAMES = ["acme", "globex", "initech", "ünï"]


async def join(server, member):
    session = (await server.post("/v1/sessions", {"ttl": 600})).json()["id"]
    assert (await server.put(f"{RING}/members/{member}", {"session": session})).status == 200
    return session


async def update(watcher):
    while (message := await watcher.next()).data is None:
        pass
    return message.data


async def dealt(server, query=""):
    members = (await server.get(RING + query)).json()["members"]
    return {member["id"]: member["partitions"] for member in members}


@in_loop
async def test_ring_lists_each_member_s_partitions() -> None:
    async with served() as server:
        await server.put(RING, {"partitions": NAMES[::-1]})
        await join(server, "a")
        await join(server, "b")
        ring = (await server.get(RING)).json()
        assert (ring["hash"], ring["partitions"]) == ("partitions", NAMES)
        own = await dealt(server)
        assert len(own["a"]) == 2
        assert sorted(own["a"] + own["b"]) == NAMES
        assert await dealt(server, "?member=b") == {"b": own["b"]}
        assert await dealt(server, "?version=2") == {"a": NAMES}


@pytest.mark.parametrize(
    ("partitions", "message"),
    [
        (["a", ""], "partitions[1] is empty"),
        (["a", "a"], "'a' twice"),
        ([str(number) for number in range(4_097)], "partitions has 4097 names"),
        (0, "partitions is 0"),
        (1 << 62, "allowed: 1 to 4096"),
        ([1, 2], "list of names"),
        ("16", "whole number"),
        (True, "whole number"),
    ],
    ids=lambda value: str(value)[:20],
)
@in_loop
async def test_invalid_partitions_are_named(partitions, message) -> None:
    async with served() as server:
        response = await server.put(RING, {"partitions": partitions})
        assert (response.status, response.json()["type"]) == (400, "malformed")
        assert message in response.json()["detail"]
        assert (await server.get(RING)).status == 404


@in_loop
async def test_shares_name_the_moving_partitions() -> None:
    async with served() as server:
        await server.put(RING, {"partitions": 6, "handoff": True})
        session = await join(server, "a")
        await join(server, "b")
        shares = (await server.get(f"{RING}/shares")).json()
        expected = [{"id": each, "from": "a", "to": "b"} for each in (await dealt(server))["b"]]
        assert shares["moving"]["partitions"] == expected
        await server.post(f"{RING}/members/a/ack", {"version": 3, "session": session})
        assert "moving" not in (await server.get(f"{RING}/shares")).json()


@in_loop
async def test_ring_watch_sends_the_members_whose_partitions_change() -> None:
    async with served() as server:
        await server.put(RING, {"partitions": 4})
        await join(server, "a")
        watcher = await watching(server)
        assert (await update(watcher))["partitions"] == 4
        await join(server, "b")
        members = (await update(watcher))["members"]
        assert {member["id"]: member["partitions"] for member in members} == await dealt(server)


@in_loop
async def test_member_watch_sends_new_names_although_no_range_moves() -> None:
    async with served() as server:
        await server.put(RING, {"partitions": NAMES[:1], "handoff": True})
        await join(server, "a")
        watcher = await watching(server, "a")
        assert (await update(watcher))["partitions"] == NAMES[:1]
        await server.put(RING, {"partitions": NAMES, "handoff": True})
        message = await update(watcher)
        assert (message["partitions"], message["partition_count"]) == (NAMES, 4)
        assert message["lost"] == message["gained"] == []
