"""A large value is encoded once for all its watchers, and is not copied for the slow ones."""

import asyncio
import socket
import weakref
from base64 import b64decode, b64encode

import pytest

from raftcoord.commands import KeyBounds
from raftcoord.server.gateway.watches import shared_changes
from raftcoord.server.handling import encoded, streaming
from raftcoord.server.routes.etcd import watch as etcd_watch
from raftcoord.server.routes.keys import watch as native_watch
from tests.server.connections import helpers as connections
from tests.server.harness import TIMEOUT, Connection, in_loop, served, until
from tests.server.routes.etcd_helpers import ALL, Etcd, encode, put
from tests.server.routes.keys_helpers import next_event, watching

VALUE = b"\xff" * 20_000
LARGEST = b"\xff" * KeyBounds.VALUE_BYTES


def counted(monkeypatch, module, name):
    """Return a list that grows with each call of a function."""
    calls, function = [], getattr(module, name)
    monkeypatch.setattr(module, name, lambda *given: calls.append(1) or function(*given))
    return calls


async def opened(server, **create):
    message = await Etcd(server).watch(**create)
    await message()
    return message


@in_loop
async def test_each_protocol_encodes_a_value_once(monkeypatch):
    monkeypatch.setattr(shared_changes, "MAX_AGE", TIMEOUT)
    encodings = (
        counted(monkeypatch, etcd_watch, "key_value"),
        counted(monkeypatch, native_watch, "view"),
    )
    async with served() as server:
        span = {"key": b"k", "range_end": b"l"}
        messages = {number: await opened(server, **span, watch_id=number) for number in range(1, 9)}
        watchers = [await watching(server, "prefix=k") for _ in range(8)]
        for watcher in watchers:
            await watcher.next()
        await Etcd(server).put(b"k", VALUE)
        for number, message in messages.items():
            result = await message()
            assert result["watch_id"] == str(number)
            assert [b64decode(event["kv"]["value"]) for event in result["events"]] == [VALUE]
        for watcher in watchers:
            assert b64decode((await next_event(watcher)).data["changes"][0]["data"]) == VALUE
        assert list(map(len, encodings)) == [1, 1]


@in_loop
async def test_a_change_is_encoded_as_json_only_for_watchers_over_http(monkeypatch):
    monkeypatch.setattr(shared_changes, "MAX_AGE", TIMEOUT)
    as_json = counted(monkeypatch, encoded, "to_json")
    async with served() as server, connections.streaming(server) as client:
        since = server.context.machine.key_store.version
        await Etcd(server).put(b"k", VALUE)
        replies = []
        client.send(replies.append, "GET", f"/v1/keys:watch?since={since}")
        await until(lambda: len(replies) >= 2)
        assert replies[1].value["data"]["changes"][0]["data"] == VALUE
        assert not as_json
        watcher = await watching(server, f"since={since}")
        await watcher.next()
        assert b64decode((await next_event(watcher)).data["changes"][0]["data"]) == VALUE


@in_loop
async def test_watchers_that_ask_for_different_events_get_their_own(monkeypatch):
    monkeypatch.setattr(shared_changes, "MAX_AGE", TIMEOUT)
    async with served() as server:
        etcd = Etcd(server)
        await etcd("kv/txn", success=[put(b"a"), put(b"b")])
        options = (ALL, {"key": b"a"}, ALL | {"prev_kv": True}, ALL | {"filters": ["NOPUT"]})
        messages = [await opened(server, **create) for create in options]
        await etcd(
            "kv/txn", success=[put(b"a", value=VALUE), {"request_delete_range": {"key": b"b"}}]
        )
        found = [
            [
                (b64decode(event["kv"]["key"]), "prev_kv" in event)
                for event in (await one())["events"]
            ]
            for one in messages
        ]
        a, b = (b"a", False), (b"b", False)
        assert found == [[a, b], [a], [(b"a", True), (b"b", True)], [b]]


@in_loop
async def test_an_idle_watcher_does_not_keep_its_last_value(monkeypatch):
    monkeypatch.setattr(shared_changes, "MAX_AGE", 0.01)
    batches, encoded = [], shared_changes.Batch.encoded

    def recorded(batch, *arguments):
        batches.append(weakref.ref(batch))
        return encoded(batch, *arguments)

    monkeypatch.setattr(shared_changes.Batch, "encoded", recorded)
    async with served() as server:
        message = await opened(server, key=b"k")
        await Etcd(server).put(b"k", VALUE)
        await message()
        await until(lambda: batches[0]() is None)


async def stalled(server, protocol):
    """Open a watch with small buffers, write a value that overflows them, and read nothing.

    Returns:
        The client's connection, and the node's transport.
    """
    client = socket.socket()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
    client.connect(("127.0.0.1", server.port))
    connection = Connection(*await asyncio.open_connection(sock=client))
    if protocol == "etcd":
        connection.send("POST", "/v3/watch", encode({"create_request": {"key": b"k"}}))
    else:
        connection.send("GET", "/v1/keys:watch")
    await connection.reader.readuntil(b"\r\n\r\n")
    connection.writer.transport.pause_reading()
    (transport,) = (handler.transport for handler in server.http_server.connections)
    transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
    await Etcd(server).put(b"k", LARGEST)
    return connection, transport


async def rest_of(connection):
    connection.writer.transport.resume_reading()
    async with asyncio.timeout(TIMEOUT):
        return await connection.reader.read()


@pytest.mark.parametrize("protocol", ["etcd", "native"])
@in_loop
async def test_a_stalled_watcher_has_only_a_slice_in_its_buffer(protocol):
    async with served() as server:
        connection, transport = await stalled(server, protocol)
        await until(lambda: transport.get_write_buffer_size() > streaming.SLICE)
        assert transport.get_write_buffer_size() <= 2 * streaming.SLICE
        connection.close()


@pytest.mark.parametrize(
    ("protocol", "reason"), [("etcd", b'{"error":'), ("native", b"event: end")]
)
@in_loop
async def test_a_slow_reader_gets_the_whole_message_before_the_error(monkeypatch, protocol, reason):
    monkeypatch.setattr(streaming, "SLOW_READER_TIMEOUT", 0.01)
    monkeypatch.setattr(streaming, "LAST_MESSAGE_LINGER", TIMEOUT)
    timeouts = counted(monkeypatch, streaming, "_finish_or_abort")
    async with served() as server:
        connection, _ = await stalled(server, protocol)
        await until(lambda: timeouts)
        before, _, after = (await rest_of(connection)).partition(b64encode(LARGEST))
        assert (reason in before, reason in after) == (False, True)


@in_loop
async def test_a_reader_that_stops_inside_a_message_is_disconnected(monkeypatch):
    monkeypatch.setattr(streaming, "SLOW_READER_TIMEOUT", 0.01)
    monkeypatch.setattr(streaming, "LAST_MESSAGE_LINGER", 0.01)
    async with served() as server:
        connection, _ = await stalled(server, "etcd")
        await until(lambda: not server.gateway.watches)
        assert b'{"error":' not in await rest_of(connection)
