"""Many connections that send at once: a turn processes only some, and no input is lost."""

import asyncio
from itertools import pairwise

import msgspec
import pytest

from raftcoord.server.connections import server as http_server
from raftcoord.server.connections.connection import MAX_DEFERRED
from tests.server import harness
from tests.server.connections.helpers import LIVE, PUT, message
from tests.server.connections.wire import Wire, run_until_idle
from tests.server.flow.wires import RELEASE, close, connect, frame
from tests.server.harness import Harness, in_loop, served, until

PER_TURN = 4
STREAM_OK = msgspec.msgpack.encode(200)


@pytest.fixture(autouse=True, params=[True, False], ids=["own parser", "aiohttp"])
def parser(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(harness, "FAST_PATH", request.param)
    monkeypatch.setattr(http_server, "INPUTS_PER_TURN", PER_TURN)


async def fill_turn(server: Harness) -> list[Wire]:
    """Send on so many connections that the next input waits for several turns."""
    wires = await connect(server, 3 * PER_TURN)
    for wire in wires:
        wire.send(LIVE)
    return wires


async def responses_per_turn(wires: list[Wire], marker: bytes, turns: int = 100) -> list[int]:
    """Return how often the server writes `marker` in each of the next turns."""
    totals = [0]
    for _ in range(turns):
        await asyncio.sleep(0)
        totals.append(sum(wire.written.count(marker) for wire in wires))
    return [later - earlier for earlier, later in pairwise(totals)]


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
async def test_requests_in_several_chunks_do_not_bypass_the_limit() -> None:
    async with served() as server:
        wires = await connect(server, 10 * PER_TURN)
        for wire in wires:
            wire.send(LIVE[:9])
            wire.send(LIVE[9:])
        counts = await responses_per_turn(wires, b"HTTP/1.1 200")
        await close(server, wires)
    assert sum(counts) == len(wires)
    assert max(counts) <= 2 * PER_TURN


@in_loop
async def test_streams_share_a_limit_on_requests() -> None:
    async with served() as server:
        wires = await connect(server, 3 * PER_TURN, is_stream=True)
        for wire in wires:
            wire.send(frame("GET", "/livez", ids=range(8)))
            wire.send(frame("GET", "/livez", ids=range(8, 16)))
        counts = await responses_per_turn(wires, STREAM_OK)
        await close(server, wires)
    assert sum(counts) == 16 * len(wires)
    assert max(counts) <= 3 * PER_TURN


@in_loop
async def test_a_busy_stream_starts_many_requests_per_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_server, "INPUTS_PER_TURN", 32)
    async with served() as server:
        wires = await connect(server, 32, is_stream=True)
        for wire in wires:
            wire.send(b"".join(frame("GET", "/livez", ids=range(n, n + 1)) for n in range(32)))
        counts = await responses_per_turn(wires[-1:], STREAM_OK)
        await close(server, wires)
    assert sum(counts) == 32
    assert len([count for count in counts if count]) <= 8


@in_loop
async def test_lone_requests_do_not_wait_for_the_bursts_of_other_streams() -> None:
    async with served() as server:
        *others, wire = wires = await connect(server, 10 * PER_TURN, is_stream=True)
        for other in others:
            other.send(frame("GET", "/livez", ids=range(8)))
        while not others[-1].written:
            await asyncio.sleep(0)
        for _ in range(3):
            wire.written.clear()
            wire.send(frame("GET", "/livez"))
            assert sum(await responses_per_turn([wire], STREAM_OK, turns=5)) == 1
        assert others[-1].written.count(STREAM_OK) < 8
        await close(server, wires)


@in_loop
async def test_lost_streams_do_not_block_the_queue() -> None:
    async with served() as server:
        *lost, last = wires = await connect(server, 3 * PER_TURN, is_stream=True)
        for wire in wires:
            wire.send(frame("GET", "/livez", ids=range(8)))
        while not last.written:
            await asyncio.sleep(0)
        assert last.written.count(STREAM_OK) < 8
        for wire in lost:
            wire.abort()
        await close(server, wires)
    assert last.written.count(STREAM_OK) == 8


@in_loop
async def test_a_deferred_connection_has_one_place_and_a_limited_buffer() -> None:
    async with served() as server:
        (wire,) = await connect(server, 1)
        others = await fill_turn(server)
        queue = server.http_server._shared.inputs._waiting
        before = len(queue)
        put = message("PUT", "/v1/keys/a", {"value": "x" * 4 * MAX_DEFERRED})
        for start in range(0, len(put), 1000):
            wire.send(put[start : start + 1000])
            assert len(wire.protocol._deferred) <= MAX_DEFERRED
        assert len(queue) == before + 1
        while not wire.written:
            await asyncio.sleep(0)
        await close(server, [*others, wire])
    assert wire.written.startswith(b"HTTP/1.1 200")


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
async def test_requests_of_clients_that_have_closed_are_paced_and_come_last() -> None:
    async with served() as server:
        *closed, waiting = wires = await connect(server, 10 * PER_TURN)
        for wire in wires:
            wire.send(LIVE)
        assert all(wire.protocol.eof_received() for wire in closed)
        assert server.active_requests <= PER_TURN
        assert sum(await responses_per_turn([waiting], b"HTTP/1.1 200", turns=5)) == 1
        assert not closed[-1].written
        await until(lambda: server.open_connections == 1)
        assert all(wire.written.startswith(b"HTTP/1.1 200") for wire in closed)
        await close(server, [waiting])


@in_loop
async def test_a_connection_is_closed_if_its_deferred_input_ends_within_a_request() -> None:
    async with served() as server:
        (wire,) = await connect(server, 1)
        others = await fill_turn(server)
        wire.send(PUT[:-3])
        assert wire.protocol.eof_received()
        await close(server, others)
        assert wire.is_closing()


@in_loop
async def test_a_deferred_acquire_of_a_lost_connection_is_dropped() -> None:
    async with served() as server:
        (wire,) = await connect(server, 1)
        others = await fill_turn(server)
        wire.send(message("POST", "/v1/locks/a/acquire", {"owner": "w", "ttl": 60}))
        wire.abort()
        await close(server, others)
        assert "a" not in server.machine.locks.table.rows


@in_loop
async def test_lost_connections_are_cleaned_up_over_several_turns() -> None:
    async with served() as server:
        for wire in await connect(server, 5 * PER_TURN):
            wire.abort()
        while before := server.open_connections:
            await asyncio.sleep(0)
            assert before - server.open_connections <= PER_TURN


@in_loop
async def test_other_input_passes_the_retries_of_rejected_requests() -> None:
    async with served() as server:
        *retries, wire = wires = await connect(server, 10 * PER_TURN)
        server.context.starts.heard_from = retries.__contains__
        for each in wires:
            each.send(LIVE)
        assert sum(await responses_per_turn([wire], b"HTTP/1.1 200", turns=5)) == 1
        assert not retries[-1].written
        await run_until_idle(server, retries[-1])
        await close(server, wires)
