"""GET /v1/stream: concurrent requests on one WebSocket, with the same results as over HTTP."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, cast

import msgspec
import pytest

from bench.stream_client import Reply, StreamClient
from raftcoord.server.api import streaming as event_stream
from raftcoord.server.http import stream
from raftcoord.server.routes import sessions
from tests.server.harness import PATIENCE, House, in_loop, raise_level, served, until

pytestmark = pytest.mark.usefixtures("each_level")

TTL = {"ttl": 60}


@asynccontextmanager
async def streaming(house: House) -> AsyncIterator[StreamClient]:
    client = await StreamClient.connect(f"127.0.0.1:{house.port}")
    try:
        async with asyncio.timeout(PATIENCE * 2):
            yield client
    finally:
        await client.close()


def held(house: House, name: str) -> bool:
    return bool(house.machine.locks.get(name).holders)


async def acquire(client: StreamClient, name: str, owner: str = "w", **fields: Any) -> Reply:
    return await client.ask("POST", f"/v1/locks/{name}/acquire", {"owner": owner, **TTL, **fields})


@in_loop
async def test_each_request_is_answered_as_over_http() -> None:
    """Compare status, revision and value for handlers, direct requests and the errors of both."""
    asked: list[tuple[Any, ...]] = [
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
        raise_level(one)
        raise_level(other)
        for request in asked:
            reply = await client.ask(*request)
            answer = await other.request(*request)
            revision = int(answer.headers["raftcoord-revision"])
            assert (reply.status, reply.revision) == (answer.status, revision), request
            assert reply.value == answer.json(), request


@in_loop
async def test_an_answer_that_cannot_be_written_takes_no_other_with_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sessions, "_opened", lambda reply: {"id": 1 << 64})
    async with served() as house, streaming(house) as client:
        house.node.hold()  # so that all responses are ready in the same turn
        asked = [
            asyncio.create_task(acquire(client, "a")),
            asyncio.create_task(client.ask("POST", "/v1/sessions", {"ttl": 5})),
            asyncio.create_task(acquire(client, "b")),
        ]
        commands = house.gateway.submissions
        await until(lambda: len(commands) == 3 and not any(commands._gathered))
        house.node.let_go()
        replies = await asyncio.gather(*asked)
        assert [reply.status for reply in replies] == [200, 500, 200]
        assert replies[1].value["incident"] == "i1"
        await until(lambda: not house.manager._door._active)


@in_loop
async def test_a_frame_may_be_large() -> None:
    async with served() as house, streaming(house) as client:
        await client.ask("PUT", "/v1/rings/r/members/a", {})
        keys = [f"{number:090d}" for number in range(9_000)]  # 828,000 bytes
        for _ in range(3):
            reply = await client.ask("POST", "/v1/rings/r/lookup", {"keys": keys})
            assert reply.status == 200


@in_loop
async def test_answers_come_as_they_are_ready() -> None:
    async with served() as house, streaming(house) as client:
        token = (await acquire(client, "a")).value["token"]
        waiting = asyncio.create_task(acquire(client, "a", "x", wait=30))
        others = await asyncio.gather(*(acquire(client, f"l{number}") for number in range(500)))
        assert {reply.status for reply in others} == {200}
        assert not waiting.done()
        await client.ask("POST", "/v1/locks/a/release", {"owner": "w", "token": token})
        assert (await waiting).value["holder"] == {"owner": "x"}


@in_loop
async def test_a_cancelled_wait_ends_and_a_cancelled_grant_is_given_back() -> None:
    async with served() as house, streaming(house) as client:
        await acquire(client, "a")
        replies: list[Reply] = []
        body = {"owner": "x", "ttl": 60, "wait": 30}
        number = client.send(replies.append, "POST", "/v1/locks/a/acquire", body)
        await until(lambda: house.machine.locks.get("a").queue == 1)
        client.put(number, "CANCEL")
        await until(lambda: house.machine.locks.get("a").queue == 0)
        await until(lambda: bool(replies))
        assert [reply.status for reply in replies] == [499]
        house.node.hold()
        number = client.send(replies.append, "POST", "/v1/locks/b/acquire", body)
        await until(lambda: bool(house.node.held))
        client.put(number, "CANCEL")
        await until(lambda: len(replies) == 2)
        house.node.let_go()
        await until(lambda: house.node.applied >= 5 and not held(house, "b"))
        client.put(77, "CANCEL")  # no request has this id
        assert (await acquire(client, "b")).status == 200


@pytest.mark.parametrize("closing", [False, True], ids=["cancelled", "closed"])
@in_loop
async def test_a_plain_grant_that_nobody_waits_for_is_given_back(closing: bool) -> None:
    async with served() as house:
        wire = _Wire(closing=False)
        calls = stream.Stream(house.manager._door, cast(asyncio.Transport, wire))
        house.node.hold()
        body = {"owner": "w", **TTL}
        rows = [[number, "POST", f"/v1/locks/l{number}/acquire", body] for number in range(3)]
        calls.take(msgspec.msgpack.encode(rows))
        await until(lambda: bool(house.node.held))
        if closing:
            calls.close()
            wire.closing = True
        else:
            calls.take(msgspec.msgpack.encode([[1, "CANCEL"]]))
        house.node.let_go()
        left = set() if closing else {"l0", "l2"}
        await until(lambda: house.node.proposed > 1 and set(house.machine.locks.table.rows) == left)
        assert not house.manager._door._active
        answers = [
            msgspec.msgpack.decode(frame[2 if frame[1] < 126 else 4 :]) for frame in wire.written
        ]
        assert sorted(row[:2] for rows in answers for row in rows) == (
            [] if closing else [[0, 200], [1, 499], [2, 200]]
        )


@pytest.mark.parametrize("way", ["acquire", "acquire?"], ids=["hot", "long"])
@in_loop
async def test_a_connection_that_closes_takes_its_requests_back(way: str) -> None:
    async with served() as house:
        async with streaming(house) as other:
            await acquire(other, "a")
            async with streaming(house) as client:
                body = {"owner": "x", "ttl": 60, "wait": 30}
                client.send(lambda reply: None, "POST", f"/v1/locks/a/{way}", body)
                await until(lambda: house.machine.locks.get("a").queue == 1)
            await until(lambda: house.machine.locks.get("a").queue == 0)
            assert held(house, "a")
        await until(lambda: house.manager._open == 0)


@in_loop
async def test_only_so_many_are_open_but_what_lets_go_has_room(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(stream, "IN_FLIGHT", 8)
    async with served() as house, streaming(house) as client:
        token = (await acquire(client, "a")).value["token"]
        waits = [
            asyncio.create_task(acquire(client, "a", f"x{number}", wait=30)) for number in range(8)
        ]
        await until(lambda: house.machine.locks.get("a").queue == 8)
        reply = await client.ask("GET", "/v1/locks")
        assert (reply.status, reply.value["type"]) == (429, "limit-reached")
        assert (reply.value["field"], reply.value["limit"]) == ("in_flight", 8)
        reply = await client.ask("POST", "/v1/locks/a/release", {"owner": "w", "token": token})
        assert reply.status == 200
        assert (await waits[0]).status == 200
        assert (await client.ask("GET", "/v1/locks")).status == 200


@in_loop
async def test_watches_share_the_connection() -> None:
    async with served() as house, streaming(house) as client:
        told: list[Reply] = []
        number = client.send(told.append, "GET", "/v1/watch?prefix=locks/")
        await until(lambda: len(told) == 1)
        for name in "abc":
            await acquire(client, name)
        await until(lambda: len(told) == 4)
        assert {reply.status for reply in told} == {100}
        assert [reply.value["id"] for reply in told[1:]] == ["test:1", "test:2", "test:3"]
        assert told[3].value["data"]["events"][0]["path"] == "locks/c"
        client.put(number, "CANCEL")
        await until(lambda: len(told) == 5)
        assert told[4].status == 499
        await until(lambda: not len(house.gateway.watches))
        again: list[Reply] = []
        last = {"Last-Event-ID": "test:2"}
        client.send(again.append, "GET", "/v1/watch?prefix=locks/", {}, last)
        await until(lambda: len(again) == 2)
        assert again[1].value["id"] == "test:3"
        house.gateway.close()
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
async def test_what_is_no_frame_ends_the_connection_with_a_reason(frame: bytes, code: int) -> None:
    async with served() as house, streaming(house) as client:
        await client.socket.send_bytes(frame)
        await client.closed.wait()
        assert client.socket.close_code == code
        await until(lambda: house.manager._open == 0)
        assert not house.manager._door._active


@in_loop
async def test_what_is_no_handshake_is_refused() -> None:
    async with served() as house:
        reply = await house.get("/v1/stream")
        assert (reply.status, reply.json()["field"]) == (400, "Upgrade")
        reply = await house.get("/v1/stream", {"Upgrade": "websocket", "Connection": "upgrade"})
        assert (reply.status, reply.json()["field"]) == (400, "Upgrade")
        reply = await house.get("/v1/stream", {"Origin": "http://elsewhere.example"})
        assert reply.status == 403


@in_loop
async def test_who_does_not_read_is_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_stream, "SLOW", 0.3)
    monkeypatch.setattr(event_stream, "LINGER", 0.1)
    async with served() as house, streaming(house) as client:
        for number in range(200):
            await acquire(client, f"{number:0250d}", meta={"text": "x" * 3_000})
        client._tasks[0].cancel()  # stop reading
        [transport] = [handler.transport for handler in house.manager.connections]
        assert transport is not None
        number, most = 1_000, 0
        while house.manager._open:
            unread = transport.get_write_buffer_size()
            most = max(most, unread)
            if not unread:  # the socket buffers absorbed everything
                rows = [(number + more, "GET", "/v1/locks") for more in range(10)]
                await client.socket.send_bytes(msgspec.msgpack.encode(rows))
                number += 10
            await asyncio.sleep(0.01)
        assert stream.UNREAD < most < 10_000_000
        assert not house.manager._door._active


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


_LONG_WAY = [
    ("/v1/elections/e/campaign", {"owner": "x", "ttl": 60}),
    ("/v1/locks:acquire", {"names": ["a", "b"], "owner": "x", "ttl": 60}),
]


@pytest.mark.parametrize("closing", [False, True], ids=["cancelled", "closed"])
@pytest.mark.parametrize(("target", "body"), _LONG_WAY, ids=["campaign", "locks"])
@in_loop
async def test_a_grant_whose_answer_was_not_written_is_given_back(
    closing: bool, target: str, body: dict[str, Any]
) -> None:
    """The handler has finished, and only writing its response remains."""
    async with served() as house:
        wire = _Wire(closing)
        calls = stream.Stream(house.manager._door, cast(asyncio.Transport, wire))
        calls.take(msgspec.msgpack.encode([[1, "POST", target, body]]))
        while not calls._told:  # a ready response is written in the next loop iteration
            await asyncio.sleep(0)
        assert house.machine.locks.grants.table.rows
        if closing:
            calls.close()
        else:
            calls.take(msgspec.msgpack.encode([[1, "CANCEL"]]))
        await until(lambda: not house.machine.locks.grants.table.rows)
        if not closing:
            (frame,) = wire.written
            assert msgspec.msgpack.decode(frame[2:])[0][:2] == [1, 499]
