"""Lists of keys in pages, beside writes and across nodes."""

import gc
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from raftcoord.client.keys import store
from raftcoord.machine.keys import change_index
from raftcoord.server import context
from raftcoord.server.routes.keys import reads
from tests.server.connections.helpers import streaming
from tests.server.harness import Harness, in_loop, served


class BusyCluster:
    """A connection that writes before each request, and sends the request to any of its nodes."""

    def __init__(self, random: Random, leader: Harness, follower: Harness) -> None:
        self._random = random
        self._leader = leader
        self._follower = follower
        self.states: dict[int, list[dict[str, Any]]] = {}
        self.asked: set[Harness] = set()
        append = leader.node.append

        def replicate(payload: bytes, *done: Any) -> None:
            follower.node.time = leader.node.time
            follower.node.append(payload)
            append(payload, *done)

        leader.node.append = replicate

    async def write(self) -> None:
        """Let some keys expire, commit a few changes, and record the keys of the new version."""
        self._leader.node.advance(100)
        operations = [self._operation() for _ in range(self._random.randint(1, 12))]
        reply = await self._leader.post("/v1/keys:commit", {"operations": operations})
        assert reply.status == 200
        present = (await self._leader.get("/v1/keys?prefix=b/")).json()
        assert present["next"] is None
        self.states[present["version"]] = present["keys"]

    def _operation(self) -> dict[str, Any]:
        random = self._random
        key = f"{random.choice('abbc')}/{random.randrange(60):02}"
        put = {"op": "put", "key": key, "value": random.randrange(1_000)}
        delete = {"op": "delete", "key": key}
        delete_some = {"op": "delete_prefix", "prefix": key[:3]}
        choices = [put, put | {"ttl": 0.5}, delete, delete_some]
        return random.choices(choices, weights=[20, 8, 4, 1])[0]

    async def request(self, method: str, target: str) -> Any:
        await self.write()
        node = self._random.choice([self._leader, self._follower])
        self.asked.add(node)
        return SimpleNamespace(value=(await node.request(method, target)).json())


@pytest.mark.parametrize("seed", range(10))
@in_loop
async def test_a_list_beside_writes_shows_one_version_whichever_nodes_answer(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(store, "PAGE_SIZE", 1 + seed % 3)
    monkeypatch.setattr(change_index, "BLOCK_SIZE", 16)
    monkeypatch.setattr(change_index, "MAX_UNINDEXED", 4)
    async with served() as leader, served() as follower:
        cluster: Any = BusyCluster(Random(seed), leader, follower)
        for _ in range(15):
            await cluster.write()
        for _ in range(3):
            listed = await store.list_at(cluster, "b/")
            assert [entry[:4] for entry in listed] == [
                (one["key"], one["value"], one["version"], one["created"])
                for one in cluster.states[listed.version]
            ]
        assert cluster.asked == {leader, follower}


@pytest.mark.parametrize("query", ["limit=3", "limit=6", "values=false", "delimiter=/&limit=2"])
@in_loop
async def test_a_small_page_is_not_measured_and_equals_a_measured_one(
    monkeypatch: pytest.MonkeyPatch, query: str
) -> None:
    async with served() as server:
        names = ["a", "b/1", "b/2", "c", "d", "e"]
        puts = [{"op": "put", "key": name, "value": [{}]} for name in names]
        await server.post("/v1/keys:commit", {"operations": puts})
        with patch.object(context, "to_json", side_effect=context.to_json) as measure:
            small = (await server.get(f"/v1/keys?{query}")).json()
            assert not measure.called
            monkeypatch.setattr(reads, "SMALL_ROWS", 0)
            assert (await server.get(f"/v1/keys?{query}")).json() == small
            assert measure.called


@in_loop
async def test_long_names_count_towards_the_bytes_of_a_page(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(reads, "SMALL_ROWS", 1_500)
    monkeypatch.setattr(context, "PAGE_BYTES", 1_500)
    async with served() as server:
        for letter in "ab":
            await server.put(f"/v1/keys/{letter * 1_000}", {"value": 1})
        assert (await server.get("/v1/keys")).json()["next"] == "a" * 1_000


@in_loop
async def test_the_collector_does_not_examine_the_values_of_a_page() -> None:
    examined: list[int] = []

    def count_young(phase: str, details: dict[str, int]) -> None:
        examined.append(len(gc.get_objects(0)))

    async with served() as server:
        puts = [{"op": "put", "key": f"k{n}", "value": [[]] * 500} for n in range(80)]
        await server.post("/v1/keys:commit", {"operations": puts})
        connection = await server.connect()
        gc.collect(0)
        gc.callbacks.append(count_young)
        try:
            reply = await connection.request("GET", "/v1/keys")
        finally:
            gc.callbacks.remove(count_young)
            connection.close()
    assert len(reply.json()["keys"]) == 80
    assert sum(examined) < 10_000


@pytest.mark.parametrize("accept", ["application/json", "application/msgpack"])
@in_loop
async def test_a_page_has_the_format_of_its_connection(accept: str) -> None:
    async with served() as server, streaming(server) as client:
        await server.put("/v1/keys/a", {"value": [1]})
        reply = await server.get("/v1/keys", {"Accept": accept})
        body = reply.json() if accept == "application/json" else reply.msgpack()
        assert body["keys"][0]["value"] == [1]
        assert (await client.ask("GET", "/v1/keys", {}, {"Accept": accept})).value == body


@in_loop
async def test_a_page_converts_no_large_values_far_beyond_its_end() -> None:
    async with served() as server:
        for number in range(12):
            await server.put(f"/v1/keys/k{number}", {"value": "x" * 200_000})
        with patch.object(reads, "view", side_effect=reads.view) as view:
            shown = (await server.get("/v1/keys")).json()["keys"]
        assert view.call_count == len(shown) + 1 < 12


@in_loop
async def test_a_page_of_folders_is_full_after_many_changes() -> None:
    async with served() as server:
        puts = [{"op": "put", "key": f"a/{n // 40}/{n}", "value": 1} for n in range(4_000)]
        others = [{"op": "put", "key": "b", "value": 1}] * 2_000
        versions = []
        for at in range(0, 6_000, 125):
            body = {"operations": (puts + others)[at : at + 125]}
            versions.append((await server.post("/v1/keys:commit", body)).json()["version"])
        target = f"/v1/keys?prefix=a/&delimiter=/&version={versions[31]}"
        assert len((await server.get(target)).json()["folders"]) == 100
