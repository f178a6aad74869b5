"""Many connections that send at once: a turn processes only some, and no input is lost."""

import asyncio
from itertools import pairwise

import msgspec
import pytest

from raftcoord.server.connections import input_queue
from tests.server import harness
from tests.server.connections.test_half_closed import LIVE, PUT, message
from tests.server.connections.wire import Wire, run_until_idle
from tests.server.harness import Harness, in_loop, served

PER_TURN = 4
RELEASE = ("POST", "/v1/locks/a/release", {"owner": "w", "token": 1})
UPGRADE = (
    b"GET /v1/stream HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


@pytest.fixture(autouse=True, params=[True, False], ids=["own parser", "aiohttp"])
def parser(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(harness, "FAST_PATH", request.param)
    monkeypatch.setattr(input_queue, "INPUTS_PER_TURN", PER_TURN)


def frame(*request: object) -> bytes:
    """Return a stream's frame with one request, and a mask of zeros."""
    payload = msgspec.msgpack.encode([(1, *request)])
    return bytes((0x82, 0x80 | len(payload), 0, 0, 0, 0)) + payload


async def connect(server: Harness, count: int, is_stream: bool = False) -> list[Wire]:
    wires = [Wire(server) for _ in range(count)]
    for wire in wires:
        if is_stream:
            wire.send(UPGRADE)
        await run_until_idle(server, wire)
        wire.written.clear()
    return wires


async def close(server: Harness, wires: list[Wire]) -> None:
    await run_until_idle(server, wires[-1])
    for wire in wires:
        wire.close()
    await run_until_idle(server, wires[-1])
    assert server.active_requests == 0


async def fill_turn(server: Harness) -> list[Wire]:
    """Send on so many connections that the next input waits for several turns."""
    wires = await connect(server, 3 * PER_TURN)
    for wire in wires:
        wire.send(LIVE)
    return wires


@pytest.mark.parametrize("is_stream", [False, True])
@in_loop
async def test_a_burst_is_served_in_order_over_several_turns(is_stream: bool) -> None:
    async with served() as server:
        wires = await connect(server, 10 * PER_TURN, is_stream)
        for wire in wires:
            wire.send(frame("GET", "/livez") if is_stream else LIVE)
        totals = [0]
        for _ in range(20):
            await asyncio.sleep(0)
            answered = [wire for wire in wires if wire.written]
            assert answered == wires[: len(answered)]
            totals.append(len(answered))
        await close(server, wires)
    assert totals[-1] == len(wires)
    assert max(later - earlier for earlier, later in pairwise(totals)) <= 2 * PER_TURN


@in_loop
async def test_further_input_follows_the_deferred_input() -> None:
    async with served() as server:
        (wire,) = await connect(server, 1)
        others = await fill_turn(server)
        for chunk in (PUT[:9], PUT[9:-3], PUT[-3:], message("GET", "/v1/keys/a")):
            wire.send(chunk)
        await run_until_idle(server, wire)
        await close(server, [wire, *others])
    assert wire.written.count(b"HTTP/1.1 200") == 2


@pytest.mark.parametrize("is_stream", [False, True])
@in_loop
async def test_a_deferred_release_takes_effect_if_the_client_closes(is_stream: bool) -> None:
    async with served() as server:
        await server.acquire("a", "w")
        (wire,) = await connect(server, 1, is_stream)
        others = await fill_turn(server)
        wire.send(frame(*RELEASE) if is_stream else message(*RELEASE))
        if not wire.protocol.eof_received():
            wire.close()
        await close(server, [wire, *others])
        assert "a" not in server.machine.locks.table.rows


@in_loop
async def test_a_deferred_acquire_of_a_lost_connection_is_dropped() -> None:
    async with served() as server:
        (wire,) = await connect(server, 1)
        others = await fill_turn(server)
        wire.send(message("POST", "/v1/locks/a/acquire", {"owner": "w", "ttl": 60}))
        wire.abort()
        await close(server, others)
        assert "a" not in server.machine.locks.table.rows
