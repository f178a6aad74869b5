"""Many connections without sockets, as HTTP or as streams."""

import msgspec

from tests.server.connections.wire import Wire, run_until_idle
from tests.server.harness import Harness, until

RELEASE = ("POST", "/v1/locks/a/release", {"owner": "w", "token": 1})
UPGRADE = (
    b"GET /v1/stream HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


def frame(*request: object, ids: range = range(1, 2)) -> bytes:
    """Return a stream's frame with this request for each id, and a mask of zeros."""
    payload = msgspec.msgpack.encode([(number, *request) for number in ids])
    assert len(payload) < 126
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
    await until(lambda: not server.active_requests)
    await run_until_idle(server, wires[-1])
