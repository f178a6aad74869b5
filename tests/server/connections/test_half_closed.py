"""Clients that close their sending side after a request (RFC 9112 §9.6)."""

import asyncio
import re

import pytest

from tests.server import harness
from tests.server.connections.helpers import LIVE, PUT, message
from tests.server.harness import TIMEOUT, Harness, in_loop, served, until


@pytest.fixture(autouse=True, params=[True, False], ids=["own parser", "aiohttp"])
def parser(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(harness, "FAST_PATH", request.param)
    monkeypatch.setattr("raftcoord.server.handling.request.BODY_TIMEOUT", 10 * TIMEOUT)


async def statuses(server: Harness, *chunks: bytes, when_active: bool = False) -> list[int]:
    """Send the chunks and the end of input; return all statuses until the server closes."""
    connection = await server.connect()
    for chunk in chunks:
        connection.writer.write(chunk)
        if when_active:
            await until(lambda: server.active_requests > 0)
    connection.writer.write_eof()
    async with asyncio.timeout(TIMEOUT):
        received = await connection.reader.read()
    connection.close()
    await until(lambda: server.open_connections == server.active_requests == 0)
    return [int(status) for status in re.findall(rb"HTTP/1.1 (\d+)", received)]


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b"", []),
        (LIVE, [200]),
        (PUT, [200]),
        (PUT + LIVE + message("GET", "/nothing"), [200, 200, 404]),
        (LIVE.replace(b"HTTP/1.1", b"HTTP/1.0"), [200]),
        (PUT + LIVE[:-5], [200]),
        (b"nonsense\r\n\r\n", [400]),
        (LIVE[:-5], []),
        (PUT[:-1], []),
    ],
)
@in_loop
async def test_complete_requests_get_their_responses(data: bytes, expected: list[int]) -> None:
    async with served() as server:
        assert await statuses(server, data) == expected


@in_loop
async def test_a_slow_response_is_sent_with_those_of_later_requests() -> None:
    async with served() as server:
        slow = message("GET", "/v1/keys/a?min_revision=1")
        reading = asyncio.create_task(statuses(server, slow, LIVE, when_active=True))
        await until(lambda: any(it._input_ended for it in server.http_server.connections))
        await server.put("/v1/keys/a", {"value": 1})
        assert await reading == [200, 200]


@pytest.mark.parametrize("when_active", [False, True])
@pytest.mark.parametrize(
    "data",
    [
        message("POST", "/v1/locks/held/acquire", {"owner": "late", "ttl": 600, "wait": 600}),
        message("GET", "/v1/transactions/1?wait=600"),
        message("GET", "/v1/watch"),
        message("POST", "/v3/watch", {"create_request": {"key": "YQ=="}}),
    ],
    ids=["acquire", "wait", "watch", "etcd"],
)
@in_loop
async def test_the_end_of_input_ends_a_wait(data: bytes, when_active: bool) -> None:
    async with served() as server:
        await server.acquire("held", "first", ttl=600)
        begun = await server.post("/v1/transactions", {"participants": ["a"], "timeout": 600})
        assert begun.json()["id"] == 1
        if when_active and b"watch" in data:  # a stream does not count as active
            connection = await server.connect()
            connection.writer.write(data)
            await connection.reader.readuntil(b"\r\n\r\n")
            connection.writer.write_eof()
            await until(lambda: server.open_connections == 0)
            connection.close()
        else:
            assert await statuses(server, data, when_active=when_active) in ([], [200])
        await until(lambda: not server.gateway.acquires and not server.gateway.watches)
        assert (await server.get("/v1/locks/held")).json()["queue"] == 0
