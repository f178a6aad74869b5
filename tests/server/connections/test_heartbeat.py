"""A node pings the silent client of a stream, and disconnects it if it stays silent."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import patch

from msgspec import msgpack

from tests.server.connections.helpers import wired
from tests.server.connections.wire import Wire
from tests.server.flow.wires import UPGRADE, frame
from tests.server.gateway.group_commit_helpers import in_virtual_time

PING = b"\x89\x00"
PONG = b"\x8a\x80" + bytes(4)


@asynccontextmanager
async def connected() -> AsyncIterator[Wire]:
    """Yield a stream that was opened a second ago."""
    with patch.object(
        asyncio.get_running_loop(), "set_exception_handler"
    ):  # a virtual one has none
        _, wire = wired()
    wire.send(UPGRADE)
    await asyncio.sleep(1)
    assert wire.written.startswith(b"HTTP/1.1 101")
    wire.written.clear()
    try:
        yield wire
    finally:
        wire.close()
        await asyncio.sleep(1)  # lets the connection's tasks end


@in_virtual_time
async def test_silent_client_is_pinged_and_then_disconnected() -> None:
    async with connected() as wire:
        await asyncio.sleep(13.5)
        assert not wire.written
        await asyncio.sleep(7.5)
        assert wire.written == PING
        assert not wire.closing
        await asyncio.sleep(3)
        assert wire.closing


@in_virtual_time
async def test_client_that_sends_only_pongs_stays_connected() -> None:
    async with connected() as wire:
        for _ in range(5):
            await asyncio.sleep(17)
            assert wire.written == PING
            wire.written.clear()
            wire.send(PONG)
        assert not wire.closing


@in_virtual_time
async def test_part_of_a_frame_counts_as_input() -> None:
    async with connected() as wire:
        for byte in frame("GET", "/livez"):
            await asyncio.sleep(13)
            assert not wire.written
            wire.send(bytes((byte,)))
        await asyncio.sleep(1)
        assert msgpack.decode(wire.written[2:])[0][:2] == [1, 200]
