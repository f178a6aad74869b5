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
async def test_lookup_names_the_partition_that_the_owner_of_a_key_has(monkeypatch) -> None:
    monkeypatch.setattr("raftcoord.hashring.partitions.NAMES_PER_YIELD", 3)
    async with served() as server:
        await server.put(RING, {"partitions": NAMES})
        for member in "abcd":
            await join(server, member)
        own = await dealt(server)
        for key in range(40):
            found = (await server.get(f"{RING}/lookup?key={key}&partition=true")).json()
            assert own[found["members"][0]] == [found["partition"]]
        assert "partition" not in (await server.get(f"{RING}/lookup?key=1")).json()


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


@pytest.mark.parametrize("handoff", [False, True])
@in_loop
async def test_ring_with_an_empty_list_has_no_owners(handoff) -> None:
    async with served() as server:
        await server.put(RING, {"partitions": [], "handoff": handoff})
        await join(server, "a")
        whole, own = await watching(server), await watching(server, "a")
        for names in [], NAMES, []:
            await server.put(RING, {"partitions": names, "handoff": handoff})
            assert (await update(whole))["partitions"] == (await update(own))["partitions"] == names
        assert await dealt(server) == {"a": []}
        assert (await server.get(f"{RING}/lookup?key=acme&n=2")).json()["members"] == []
        assert (await server.get(f"{RING}/ranges?member=a")).json()["ranges"] == []
        shares = (await server.get(f"{RING}/shares")).json()
        if handoff:
            assert (shares["moving"]["partitions"], shares["moving"]["share"]) == ([], 1)
        else:
            spread = await server.post(f"{RING}/lookup", {"keys": ["acme"], "loads": {}})
            assert spread.json()["members"] == {"acme": []}


@pytest.mark.parametrize(
    ("before", "after", "change"),
    [
        ({"partitions": ["a"], "handoff": True}, {"partitions": NAMES}, "handoff from true to"),
        ({"partitions": 4}, {"partitions": 5}, "partitions from 4 to 5"),
        ({"partitions": []}, {}, "partitions from a list of names to none"),
        ({"handoff": True, "hash": "xxh64"}, {"handoff": True}, "hash from xxh64 to md5"),
    ],
)
@in_loop
async def test_rejected_change_names_the_setting(before, after, change) -> None:
    async with served() as server:
        await server.put(RING, before)
        await join(server, "a")
        error = (await server.put(RING, after)).json()
        assert (error["type"], error["members"]) == ("ring-in-use", 1)
        assert error["settings"] == change.split()[:1]
        assert change in error["detail"]
        assert "remove" not in error["detail"]


@pytest.mark.parametrize(("partitions", "partition"), [(1, 0), (["0"], "0")])
@in_loop
async def test_responses_show_a_partition_s_guard_as_it_was_given(partitions, partition) -> None:
    async with served() as server:
        await server.put(RING, {"partitions": partitions, "handoff": True})
        session = await join(server, "a")
        guard = {"ring": RING.rpartition("/")[2], "partition": partition, "token": 2}
        write = {"value": 1, "guards": [guard]}
        assert (await server.put("/v1/keys/checkpoint", write)).status == 200
        begin = {"participants": ["p"], "votes": {"p": "commit"}, "timeout": 60, "guards": [guard]}
        begun = (await server.post("/v1/transactions", begin)).json()
        await server.delete(f"/v1/sessions/{session}")
        for response in (
            await server.put("/v1/keys/checkpoint", write),
            await server.post("/v1/transactions", begin),
            await server.post(f"/v1/transactions/{begun['id']}/commit", {}),
        ):
            assert (response.status, response.json()["guard"]) == (409, guard)
        found = (await server.get(f"/v1/transactions/{begun['id']}")).json()
        assert (found["guards"], found["guard"]) == ([guard], guard)


@pytest.mark.parametrize(
    "guard",
    [
        {"ring": "r", "partition": 0},
        {"partition": 0, "token": 1},
        {"ring": "r", "partition": -1, "token": 1},
        {"ring": "r", "partition": "", "token": 1},
        {"ring": "r", "partition": 0, "token": 1, "member": "a"},
        {"ring": "r", "key": "0", "token": 1},
    ],
    ids=str,
)
@in_loop
async def test_incomplete_guard_on_a_partition_is_malformed(guard) -> None:
    async with served() as server:
        response = await server.put("/v1/keys/checkpoint", {"value": 1, "guards": [guard]})
        assert (response.status, response.json()["type"]) == (400, "malformed")
