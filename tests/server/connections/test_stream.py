"""GET /v1/stream: concurrent requests on one WebSocket, with the same results as over HTTP."""

import asyncio
from typing import Any, cast

import msgspec
import pytest

from bench.stream_client import Reply, StreamClient
from raftcoord.server.connections import stream
from raftcoord.server.flow.turn_queue import TurnQueue
from raftcoord.server.routes import sessions
from tests.server.connections.helpers import streaming
from tests.server.connections.wire import Wire
from tests.server.harness import Harness, in_loop, sent, served, until

TTL = {"ttl": 60}


def open_stream(server: Harness, transport: asyncio.Transport) -> stream.Stream:
    return stream.Stream(server.http_server.app, TurnQueue(512), transport)


def held(server: Harness, name: str) -> bool:
    return bool(server.machine.locks.get(name).holders)


async def acquire(client: StreamClient, name: str, owner: str = "w", **fields: Any) -> Reply:
    return await client.ask("POST", f"/v1/locks/{name}/acquire", {"owner": owner, **TTL, **fields})


@in_loop
async def test_each_request_is_answered_as_over_http() -> None:
    """Compare status, revision and value of successes and errors."""
    requests: list[tuple[Any, ...]] = [
        ("POST", "/v1/sessions", {"ttl": 5}),
        ("POST", "/v1/sessions/1/keepalive"),
        ("POST", "/v1/locks/s/acquire", {"owner": "w", "session": 1}),
        ("DELETE", "/v1/locks/s"),
        ("POST", "/v1/sessions/1/keepalive"),
        ("POST", "/v1/sessions/9/keepalive"),
        ("POST", "/v1/sessions/x%2F/keepalive"),
        ("POST", f"/v1/sessions/{'9' * 30}/keepalive"),
        ("POST", "/v1/locks/a%2Fb/acquire", {"owner": "w", "ttl": 60}),
        ("POST", "/v1/locks/a%2Fb/acquire", {"owner": "w", "ttl": 60}),
        ("POST", "/v1/locks/a%2Fb/acquire", {"owner": "x", "ttl": 60}),
        ("POST", "/v1/locks/a/acquire", {"owner": "w", "ttl": -1}),
        ("POST", "/v1/locks/a/acquire", {"owner": "w", "time": 1}),
        ("POST", "/v1/locks/a/acquire"),
        ("POST", "/v1/locks/a/acquire?x=1", {"owner": "w", "ttl": 60}),
        ("POST", "/v1/locks/%01/acquire", {"owner": "w", "ttl": 60}),
        ("POST", "/v1/locks/a%2Fb/release", {"owner": "w", "token": 7}),
        ("POST", "/v1/locks/a%2Fb/release", {"owner": "w", "token": 1}),
        ("GET", "/v1/locks?limit=5"),
        ("PUT", "/v1/rings/r", {}),
        ("GET", "/v1/rings/r"),
        ("GET", "/v1/rings/none"),
        ("GET", "/v1/nothing"),
        ("PATCH", "/v1/locks"),
        ("GET", "/v1/stream"),
        ("GET", "/v1/watch?since=x"),
    ]
    async with served() as one, served() as other, streaming(one) as client:
        for request in requests:
            reply = await client.ask(*request)
            response = await other.request(*request)
            revision = int(response.headers["raftcoord-revision"])
            assert (reply.status, reply.revision) == (response.status, revision), request
            assert reply.value == response.json(), request


@pytest.mark.parametrize("end", ["cancel", "close"])
@in_loop
async def test_a_release_takes_effect_even_if_it_is_given_up_at_once(end: str) -> None:
    async with served() as server:
        await server.acquire("a", "w")
        requests = open_stream(server, Wire(server))
        rows = [
            (1, "POST", "/v1/locks/a/release", {"owner": "w", "token": 1}),
            (2, "POST", "/v1/locks/b/acquire", {"owner": "w", **TTL}),
        ]
        if end == "cancel":
            await requests.receive(msgspec.msgpack.encode([*rows, (1, "CANCEL"), (2, "CANCEL")]))
        else:
            await requests.receive(msgspec.msgpack.encode(rows))
            requests.close()
        await until(lambda: len(sent(server.node.entries)) == 2)  # the acquire never starts
        assert not held(server, "a")
        assert not held(server, "b")
        assert not server.active_requests
        assert [status for _, status in server.context.requests.timings] == [200, 499]


@in_loop
async def test_an_unencodable_response_does_not_affect_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sessions, "seconds", lambda milliseconds: 1 << 64)
    async with served() as server, streaming(server) as client:
        server.node.hold()  # so that all responses are ready in the same turn
        requests = [
            asyncio.create_task(acquire(client, "a")),
            asyncio.create_task(client.ask("POST", "/v1/sessions", {"ttl": 5})),
            asyncio.create_task(acquire(client, "b")),
        ]
        commands = server.gateway.submissions
        await until(lambda: len(commands) == 3 and not any(commands._gathered))
        server.node.resume()
        replies = await asyncio.gather(*requests)
        assert [reply.status for reply in replies] == [200, 500, 200]
        assert replies[1].value["incident"] == "i1"
        await until(lambda: not server.active_requests)


@in_loop
async def test_a_frame_may_be_large() -> None:
    async with served() as server, streaming(server) as client:
        await client.ask("PUT", "/v1/rings/r/members/a", {})
        keys = [f"{number:090d}" for number in range(9_000)]  # 828,000 bytes
        for _ in range(3):
            reply = await client.ask("POST", "/v1/rings/r/lookup", {"keys": keys})
            assert reply.status == 200


@in_loop
async def test_responses_arrive_in_order_of_completion() -> None:
    async with served() as server, streaming(server) as client:
        token = (await acquire(client, "a")).value["token"]
        waiting = asyncio.create_task(acquire(client, "a", "x", wait=30))
        others = await asyncio.gather(*(acquire(client, f"l{number}") for number in range(500)))
        assert {reply.status for reply in others} == {200}
        assert not waiting.done()
        await client.ask("POST", "/v1/locks/a/release", {"owner": "w", "token": token})
        assert (await waiting).value["holder"] == {"owner": "x"}


@in_loop
async def test_cancel_ends_a_wait_or_releases_its_grant() -> None:
    async with served() as server, streaming(server) as client:
        await acquire(client, "a")
        replies: list[Reply] = []
        body = {"owner": "x", "ttl": 60, "wait": 30}
        number = client.send(replies.append, "POST", "/v1/locks/a/acquire", body)
        await until(lambda: server.machine.locks.get("a").queue == 1)
        client.put(number, "CANCEL")
        await until(lambda: server.machine.locks.get("a").queue == 0)
        await until(lambda: bool(replies))
        assert [reply.status for reply in replies] == [499]
        server.node.hold()
        number = client.send(replies.append, "POST", "/v1/locks/b/acquire", body)
        await until(lambda: bool(server.node.held))
        client.put(number, "CANCEL")
        await until(lambda: len(replies) == 2)
        server.node.resume()
        await until(lambda: server.node.applied >= 5 and not held(server, "b"))
        client.put(77, "CANCEL")  # no request has this id
        assert (await acquire(client, "b")).status == 200


@pytest.mark.parametrize("closing", [False, True], ids=["cancelled", "closed"])
@in_loop
async def test_an_abandoned_grouped_grant_is_released(closing: bool) -> None:
    async with served() as server:
        wire = _Wire(closing=False)
        connection = open_stream(server, cast(asyncio.Transport, wire))
        server.node.hold()
        body = {"owner": "w", **TTL}
        rows = [[number, "POST", f"/v1/locks/l{number}/acquire", body] for number in range(3)]
        await connection.receive(msgspec.msgpack.encode(rows))
        await until(lambda: bool(server.node.held))
        if closing:
            connection.close()
            wire.closing = True
        else:
            await connection.receive(msgspec.msgpack.encode([[1, "CANCEL"]]))
        server.node.resume()
        left = set() if closing else {"l0", "l2"}
        await until(
            lambda: server.node.proposed > 1 and set(server.machine.locks.table.rows) == left
        )
        assert not server.active_requests
        responses = [
            msgspec.msgpack.decode(frame[2 if frame[1] < 126 else 4 :]) for frame in wire.written
        ]
        assert sorted(row[:2] for rows in responses for row in rows) == (
            [] if closing else [[0, 200], [1, 499], [2, 200]]
        )


@pytest.mark.parametrize("action", ["acquire", "acquire?"], ids=["fast", "ordinary"])
@in_loop
async def test_closing_the_stream_cancels_its_requests(action: str) -> None:
    async with served() as server:
        async with streaming(server) as other:
            await acquire(other, "a")
            async with streaming(server) as client:
                body = {"owner": "x", "ttl": 60, "wait": 30}
                client.send(lambda reply: None, "POST", f"/v1/locks/a/{action}", body)
                await until(lambda: server.machine.locks.get("a").queue == 1)
            await until(lambda: server.machine.locks.get("a").queue == 0)
            assert held(server, "a")
        await until(lambda: server.open_connections == 0)


@in_loop
async def test_the_in_flight_limit_reserves_capacity_for_releases(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(stream, "MAX_IN_FLIGHT", 8)
    async with served() as server, streaming(server) as client:
        token = (await acquire(client, "a")).value["token"]
        waits = [
            asyncio.create_task(acquire(client, "a", f"x{number}", wait=30)) for number in range(8)
        ]
        await until(lambda: server.machine.locks.get("a").queue == 8)
        reply = await client.ask("GET", "/v1/locks")
        assert (reply.status, reply.value["type"]) == (429, "limit-reached")
        assert (reply.value["field"], reply.value["limit"]) == ("in_flight", 8)
        reply = await client.ask("POST", "/v1/locks/a/release", {"owner": "w", "token": token})
        assert reply.status == 200
        assert (await waits[0]).status == 200
        assert (await client.ask("GET", "/v1/locks")).status == 200


@in_loop
async def test_watches_share_the_connection() -> None:
    async with served() as server, streaming(server) as client:
        messages: list[Reply] = []
        number = client.send(messages.append, "GET", "/v1/watch?prefix=locks/")
        await until(lambda: len(messages) == 1)
        for name in "abc":
            await acquire(client, name)
        await until(lambda: len(messages) == 4)
        assert {reply.status for reply in messages} == {100}
        assert [reply.value["id"] for reply in messages[1:]] == ["test:1", "test:2", "test:3"]
        assert messages[3].value["data"]["events"][0]["path"] == "locks/c"
        client.put(number, "CANCEL")
        await until(lambda: len(messages) == 5)
        assert messages[4].status == 499
        await until(lambda: not len(server.gateway.watches))
        again: list[Reply] = []
        last = {"Last-Event-ID": "test:2"}
        client.send(again.append, "GET", "/v1/watch?prefix=locks/", {}, last)
        await until(lambda: len(again) == 2)
        assert again[1].value["id"] == "test:3"
        server.gateway.close()
        await until(lambda: len(again) == 3)
        assert (again[2].status, again[2].value["type"]) == (503, "not-ready")


@pytest.mark.parametrize(
    ("frame", "code"),
    [
        (b"\xff\xff", 1008),
        (msgspec.msgpack.encode([]), 1008),
        (msgspec.msgpack.encode([[1, "GET"], ["x"]]), 1008),
        (msgspec.msgpack.encode([[1, "GET", "/v1/watch"], [1, "GET", "/v1/locks"]]), 1008),
        (bytes(stream.MAX_FRAME + 1), 1009),
    ],
    ids=["bytes", "no request", "shape", "id taken", "too large"],
)
@in_loop
async def test_an_invalid_frame_closes_the_stream_with_a_reason(frame: bytes, code: int) -> None:
    async with served() as server, streaming(server) as client:
        await client.socket.send_bytes(frame)
        await client.closed.wait()
        assert client.socket.close_code == code
        await until(lambda: server.open_connections == 0)
        assert not server.active_requests


@in_loop
async def test_an_invalid_handshake_is_rejected() -> None:
    async with served() as server:
        reply = await server.get("/v1/stream")
        assert (reply.status, reply.json()["field"]) == (400, "Upgrade")
        reply = await server.get("/v1/stream", {"Upgrade": "websocket", "Connection": "upgrade"})
        assert (reply.status, reply.json()["field"]) == (400, "Upgrade")
        reply = await server.get("/v1/stream", {"Origin": "http://elsewhere.example"})
        assert reply.status == 403


@in_loop
async def test_a_slow_reader_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcoord.server.handling.streaming.SLOW_READER_TIMEOUT", 0.3)
    monkeypatch.setattr("raftcoord.server.handling.streaming.LAST_MESSAGE_LINGER", 0.1)
    async with served() as server, streaming(server) as client:
        for number in range(200):
            await acquire(client, f"{number:0250d}", meta={"text": "x" * 3_000})
        client._tasks[0].cancel()  # stop reading
        [transport] = [handler.transport for handler in server.http_server.connections]
        assert transport is not None
        number, most = 1_000, 0
        while server.open_connections:
            unread = transport.get_write_buffer_size()
            most = max(most, unread)
            if not unread:  # the socket buffers absorbed everything
                rows = [(number + more, "GET", "/v1/locks") for more in range(10)]
                await client.socket.send_bytes(msgspec.msgpack.encode(rows))
                number += 10
            await asyncio.sleep(0.01)
        assert stream.MAX_UNREAD < most < 10_000_000
        # Losing the connection cancels its handler, which ends the requests in a later iteration.
        await until(lambda: not server.active_requests)


class _Wire:
    """A fake transport that can be marked as closing."""

    def __init__(self, closing: bool) -> None:
        self.closing = closing
        self.written: list[bytes] = []

    def is_closing(self) -> bool:
        return self.closing

    def write(self, data: bytes) -> None:
        self.written.append(data)

    def get_write_buffer_size(self) -> int:
        return 0

    def get_extra_info(self, name: str) -> None:
        return None


_THROUGH_HANDLERS = [
    ("/v1/elections/e/campaign", {"owner": "x", "ttl": 60}),
    ("/v1/locks:acquire", {"names": ["a", "b"], "owner": "x", "ttl": 60}),
]


@pytest.mark.parametrize("closing", [False, True], ids=["cancelled", "closed"])
@pytest.mark.parametrize(("target", "body"), _THROUGH_HANDLERS, ids=["campaign", "locks"])
@in_loop
async def test_a_grant_with_an_unwritten_response_is_released(
    closing: bool, target: str, body: dict[str, Any]
) -> None:
    """The handler has finished, and only writing its response remains."""
    async with served() as server:
        wire = _Wire(closing)
        connection = open_stream(server, cast(asyncio.Transport, wire))
        await connection.receive(msgspec.msgpack.encode([[1, "POST", target, body]]))
        while not connection._ready:  # a ready response is written in the next loop iteration
            await asyncio.sleep(0)
        assert server.machine.locks.grants.table.rows
        if closing:
            connection.close()
        else:
            await connection.receive(msgspec.msgpack.encode([[1, "CANCEL"]]))
        await until(lambda: not server.machine.locks.grants.table.rows)
        if not closing:
            (frame,) = wire.written
            assert msgspec.msgpack.decode(frame[2:])[0][:2] == [1, 499]


@in_loop
async def test_a_request_has_the_header_limit_of_http() -> None:
    async with served() as server, streaming(server) as client:
        for count, status in ((stream.MAX_HEADERS + 1, 400), (stream.MAX_HEADERS, 200)):
            headers = {f"X-{number}": "" for number in range(count)}
            assert (await client.ask("GET", "/livez", None, headers)).status == status
