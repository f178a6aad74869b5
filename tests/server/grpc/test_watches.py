"""Many watches on one stream."""

import asyncio

import pytest

from cluster.harness.grpc_client import connected
from raftcoord.commands import Span
from raftcoord.server.flow.pacing import WOKEN_PER_TURN
from raftcoord.server.routes.etcd import watch
from raftcoord.server.routes.etcd.wire import Code
from tests.server.grpc.calls_helpers import LARGE, token_for
from tests.server.grpc.harness import ALL, create, put, serving, status, watch_count
from tests.server.harness import in_loop, served, until
from tests.server.routes.etcd_helpers import Etcd


def revisions(message):
    return [event["kv"]["mod_revision"] for event in message.get("events", ())]


@in_loop
async def test_creations_are_answered_in_order_and_fail_alone():
    async with serving() as (server, client):
        stream = client.open("Watch")
        requests = [
            ({"key": b"a", "watch_id": 1}, 1),
            ({"key": b"b"}, 0),
            ({"key": b"c", "watch_id": 1}, -1),
            ({"key": b"z", "range_end": b"a"}, -1),
            ({"key": b"d", "watch_id": 7}, 7),
        ]
        for fields, _ in requests:
            await stream.send({"create_request": fields})
        await stream.write(b"", end=True)
        for _, number in requests:
            response = await stream.receive()
            assert (response["created"], response.get("watch_id", 0)) == (True, number)
            assert ("canceled" in response) == ("cancel_reason" in response) == (number == -1)
        await put(client, b"d")
        assert (await stream.receive())["watch_id"] == 7
        stream.cancel()
        await until(lambda: not watch_count(server))


@in_loop
async def test_compacted_watch_ends_alone():
    async with serving() as (_, client):
        old, new = await put(client, b"a"), await put(client, b"a")
        await client("Compact", revision=new)
        await create(stream := client.open("Watch"), key=b"a")
        assert "canceled" not in await create(stream, key=b"a", start_revision=old)
        assert (await stream.receive())["compact_revision"] == new
        await client("DeleteRange", key=b"a")
        assert (await stream.receive())["events"][0]["type"] == 1


@in_loop
async def test_cancellation_cuts_no_message_and_is_the_last():
    async with serving() as (server, client):
        await create(stream := client.open("Watch"), key=b"a")
        first = await put(client, b"a", LARGE)
        await until(lambda: stream.unread)
        await put(client, b"a")
        await stream.send({"cancel_request": {}}, end=True)
        await until(lambda: not watch_count(server))
        assert revisions(await stream.receive()) == [first]
        confirmation = await stream.receive()
        assert confirmation["canceled"]
        assert confirmation["header"]["revision"] <= first
        assert await status(stream.receive()) == (Code.OK, "")


@in_loop
async def test_progress_covers_exactly_the_events_before_it():
    async with serving() as (_, client):
        stream = client.open("Watch")
        for key in (b"quiet", b"a", b"a"):
            await create(stream, key=key)
        written = [await put(client, b"a", LARGE) for _ in range(6)]  # the stream is blocked
        await stream.send({"progress_request": {}})
        writes = asyncio.gather(*(put(client, b"a") for _ in range(20)))
        seen = {1: [], 2: []}
        while (message := await stream.receive())["watch_id"] != -1:
            seen[message["watch_id"]] += revisions(message)
        reported = message["header"]["revision"]
        assert reported >= written[-1]
        assert seen[1] == seen[2] == list(range(written[0], reported + 1))
        await writes


@pytest.mark.parametrize("fragment", [False, True])
@in_loop
async def test_revision_is_split_only_on_request(monkeypatch, fragment):
    monkeypatch.setattr(watch, "MESSAGE_BYTES", 100_000)
    async with serving() as (server, client):
        first = await put(client, b"small")
        puts = [{"request_put": {"key": key, "value": LARGE}} for key in (b"a", b"b", b"c")]
        await client("Txn", success=puts)
        fields = {**ALL, "start_revision": first, "fragment": fragment}
        as_json = await Etcd(server).watch(**fields)  # shares the batch, but not its encoding
        await create(stream := client.open("Watch"), **fields)
        assert revisions(await stream.receive()) == [first]
        expected = [(1, True), (1, True), (1, False)] if fragment else [(3, False)]
        messages = [await stream.receive() for _ in expected]
        assert [(len(one["events"]), "fragment" in one) for one in messages] == expected
        assert [len((await as_json()).get("events", ())) for _ in range(3)] == [0, 1, 3]


@in_loop
async def test_watch_ends_with_its_permission_and_the_stream_with_its_credential():
    async with served() as server:
        admin, token = await token_for(server, "read keys a", "read keys b")
        async with connected(server.port, token=token) as client:
            stream = client.open("Watch")
            await create(stream, key=b"a", watch_id=1)
            await create(stream, key=b"b", watch_id=2)
            assert "permission denied" in (await create(stream, key=b"c"))["cancel_reason"]
            rule = {"verb": "read", "kind": "keys", "prefix": "b"}
            assert (await admin("PUT", "/v1/roles/app", {"rules": [rule]})).status == 200
            await admin("PUT", "/v1/keys/a", {"value": 1})
            ended = await stream.receive()
            assert (ended["watch_id"], ended["canceled"], revisions(ended)) == (1, True, [])
            await admin("DELETE", "/v1/identities/app")
            await admin("PUT", "/v1/keys/b", {"value": 1})
            assert (await status(stream.receive()))[0] == Code.UNAUTHENTICATED


@in_loop
async def test_write_is_applied_between_the_close_of_a_watch_and_the_end_of_its_task():
    async with served() as server:
        watches = server.gateway.watches.of_keys
        cursor = watches.open(Span.of_key(b"a"), watches.revision, "")
        reader = asyncio.create_task(cursor.next(60))
        await until(lambda: watches.is_waiting(cursor))
        cursor.close()
        revision = await Etcd(server).put(b"b")
        watches.open(Span.of_key(b"c"), revision, "")
        assert watches.revision == revision
        reader.cancel()


@in_loop
async def test_watches_are_woken_over_several_turns():
    async with served() as server:
        watches = server.gateway.watches.of_keys
        cursors = [watches.open(Span.of_key(b"a"), 1, "") for _ in range(10 * WOKEN_PER_TURN)]
        waits = [asyncio.create_task(watches.wait_for_events(one, 60)) for one in cursors]
        await until(lambda: all(map(watches.is_waiting, cursors)))
        watches.close()
        await waits[0]
        assert not waits[-1].done()
        assert all(await asyncio.gather(*waits))


@pytest.mark.parametrize(("streams", "each"), [(1, 40), (40, 1)])
@in_loop
async def test_watches_of_a_departed_client_end_over_several_turns(monkeypatch, streams, each):
    for module in ("connection", "watches"):
        monkeypatch.setattr(f"raftcoord.server.grpc.{module}.CANCELLED_PER_TURN", 2)
    async with serving() as (server, client):
        for stream in [client.open("Watch") for _ in range(streams)] * each:
            await create(stream, key=b"a")
        client.transport.abort()
        while watch_count(server):
            before = len(asyncio.all_tasks())
            await asyncio.sleep(0)
            assert before - len(asyncio.all_tasks()) < 10


@in_loop
async def test_progress_does_not_move_a_future_watch_backwards():
    async with serving() as (_, client):
        start = await put(client, b"b") + 2
        await create(stream := client.open("Watch"), key=b"a", start_revision=start)
        await stream.send({"progress_request": {}})
        assert "created" in await create(stream, key=b"c")
        await put(client, b"b")
        assert (await stream.receive())["header"]["revision"] == start - 1
