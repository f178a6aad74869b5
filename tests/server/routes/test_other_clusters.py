"""Numbers that a client kept from another cluster of the same name."""

from typing import Any

import pytest

from raftcoord.machine.founding import NEW_BASES, RESTORED_BASES
from raftcoord.machine.successor import LEAP, Successor
from raftcoord.server.operations.leader.duties import founding_payload
from tests.server.harness import Harness, in_loop, served
from tests.server.routes.watch_helpers import Watcher, cycle, watching

RANDOM = 5 * 10**11
BASE = NEW_BASES[RANDOM]
FOREIGN = pytest.mark.parametrize(
    "number", [1, NEW_BASES[0] + 1, NEW_BASES[-1] + 1], ids=["without-base", "lower", "higher"]
)
TRANSACTION = {"participants": ["a"], "timeout": 60, "retention": 1}


async def post(server: Harness, target: str, body: Any = None) -> Any:
    return (await server.post(target, body)).json()


def restore(server: Harness, random: int) -> None:
    successor = Successor()
    successor.restore(server.machine.pack())
    server.machine.restore(successor.found_cluster("former"))
    server.node.append(founding_payload(random))


@in_loop
async def test_ids_follow_the_base_while_tokens_start_at_1() -> None:
    async with served() as server:
        server.node.append(founding_payload(RANDOM))
        assert (await post(server, "/v1/sessions", {"ttl": 60}))["id"] == BASE + 1
        assert (await post(server, "/v1/transactions", TRANSACTION))["id"] == BASE + 1
        simple = await post(server, "/transaction", {"key": "k", "expire": 9, "value": "v"})
        assert simple["transaction"] == BASE + 2
        assert (await post(server, "/v1/locks/a/acquire", {"owner": "w", "ttl": 9}))["token"] == 1
        assert (await server.put("/v1/rings/r", {})).json()["version"] == 1


@in_loop
async def test_tokens_and_ring_versions_start_at_the_first_token() -> None:
    async with served() as server:
        server.node.append(founding_payload(RANDOM, first_token=700))
        assert (await post(server, "/v1/locks/a/acquire", {"owner": "w", "ttl": 9}))["token"] == 700
        assert (await server.put("/v1/rings/r", {})).json()["version"] == 700


@FOREIGN
@in_loop
async def test_a_foreign_transaction_is_unknown_and_not_presumed_aborted(number: int) -> None:
    async with served() as server:
        server.node.append(founding_payload(RANDOM))
        own = (await post(server, "/v1/transactions", TRANSACTION))["id"]
        await post(server, f"/v1/transactions/{own}/rollback")
        server.node.advance(2_000)
        for asked, slug in ((own, "forgotten"), (number, "unknown-transaction")):
            target = f"/v1/transactions/{asked}"
            assert (await server.get(target)).json()["type"] == slug
            vote = {"participant": "a", "vote": "commit"}
            assert (await post(server, f"{target}/votes", vote))["type"] == slug
            assert (await post(server, f"{target}/commit"))["type"] == slug


@in_loop
async def test_a_restored_cluster_tells_lost_transactions_from_foreign_ones() -> None:
    async with served() as server:
        server.node.append(founding_payload(RANDOM))
        restore(server, len(RESTORED_BASES) - 1)
        own = (await post(server, "/v1/transactions", TRANSACTION))["id"]
        assert BASE + LEAP < own < BASE + 2 * LEAP, "a restore with --after starts higher"
        for number, slug in (
            (1, "unknown-transaction"),
            (BASE + 1, "outcome-lost"),
            (BASE + LEAP + 1, "unknown-transaction"),
        ):
            assert (await server.get(f"/v1/transactions/{number}")).json()["type"] == slug


@FOREIGN
@in_loop
async def test_a_foreign_event_id_gets_a_resync(number: int) -> None:
    async with served() as server:
        server.node.append(founding_payload(RANDOM))
        await cycle(server, "a")
        watcher = Watcher(await server.connect())
        watcher.connection.send("GET", "/v1/watch", None, {"Last-Event-ID": f"test:{number}"})
        await watcher.connection.reader.readuntil(b"\r\n\r\n")
        first = await watcher.next()
        assert (first.kind, first.data["revision"]) == ("resync", server.machine.revision)
        await cycle(server, "b")
        assert (await watcher.paths(1))[0][2] == "locks/b"


@FOREIGN
@in_loop
async def test_a_foreign_revision_is_forgotten(number: int) -> None:
    async with served() as server:
        server.node.append(founding_payload(RANDOM))
        reply = await server.get(f"/v1/watch?since={number}")
        assert (reply.status, reply.json()["type"]) == (410, "revision-forgotten")


@in_loop
async def test_a_watch_since_0_gets_all_events_of_a_new_cluster() -> None:
    async with served() as server:
        server.node.append(founding_payload(RANDOM))
        await cycle(server, "a")
        watcher = await watching(server, "?since=0")
        assert (await watcher.paths(1))[0][1:] == ("lock.granted", "locks/a")
