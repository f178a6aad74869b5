"""Fuzz targets for the HTTP API (JSON and MessagePack) and the stream."""

import asyncio
import json
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import quote

import msgspec
from hypothesis import strategies as st

from raftcoord.errors import ERRORS
from raftcoord.server.app import ALL
from raftcoord.server.handling.route import Route
from tests.fuzz.values import WORDS, damaged, like, pieces
from tests.server.connections.wire import Wire, run_until_idle, seeded_server
from tests.server.harness import Harness, opened

PACKED = "application/msgpack"
NOT_HERE = ("/v1/snapshot", "/watch", "/v1/stream", "/v1/cluster")
"""Parts of the paths of the routes that need a real node or have endless responses."""
ROUTES = [route for route in ALL if not any(part in route.path for part in NOT_HERE)]
LIVES = b"GET /livez HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"
BUG = ERRORS["internal-error"].status
GREETING = (
    b"GET /v1/stream HTTP/1.1\r\nHost: 127.0.0.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)
_NAMES = st.sampled_from([*WORDS, "1", "2", "r"]).map(lambda name: quote(name, safe=""))


@st.composite
def _targets(draw: st.DrawFn, route: Route) -> str:
    path = "/".join(
        draw(_NAMES) if part.startswith("{") else part for part in route.path.split("/")
    )
    known = st.sampled_from(tuple(route.query.parameters) or ("consistency",))
    values = st.sampled_from(["0", "1", "stale", "a", "%ff", "1e9", "-1", ""])
    query = draw(st.dictionaries(known, values, max_size=2))
    return path + ("?" + "&".join(f"{key}={query[key]}" for key in query) if query else "")


def _body(route: Route) -> st.SearchStrategy[Any]:
    return st.just({}) if route.body is None else like(route.body.schema)


def _json(value: Any) -> bytes:
    return json.dumps(value, default=repr, skipkeys=True).encode()


@st.composite
def requests(draw: st.DrawFn, packed: bool) -> bytes:
    """Draw one request with an almost valid body."""
    route = draw(st.sampled_from(ROUTES))
    pack = msgspec.msgpack.encode if packed else _json
    data = draw(damaged(_body(route).map(pack)))
    media = PACKED if packed else "application/json"
    head = (
        f"{route.method} {draw(_targets(route))} HTTP/1.1\r\nHost: 127.0.0.1\r\n"
        f"Content-Type: {media}\r\nContent-Length: {len(data)}\r\n"
    )
    if draw(st.booleans()):
        head += f"Accept: {PACKED}\r\n"
    return head.encode() + b"\r\n" + data


def plays(packed: bool) -> st.SearchStrategy[bytes]:
    """Return a strategy for pipelined requests, sometimes with corrupted headers."""
    whole = st.lists(requests(packed), min_size=1, max_size=4).map(b"".join)
    return st.one_of(whole, whole, whole, damaged(whole))


class _Bugs(logging.Handler):
    """Collector of logged errors, which include all unexpected exceptions."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.texts.append(logging.Formatter().format(record))


@contextmanager
def no_bugs() -> Iterator[None]:
    """Fail if an error is logged."""
    bugs, log = _Bugs(), logging.getLogger()
    log.addHandler(bugs)
    try:
        yield
    finally:
        log.removeHandler(bugs)
    assert not bugs.texts, bugs.texts[0]


async def _serve(data: bytes, greeting: bytes) -> bytes:
    """Return all responses to the data, and check that the next client is served normally."""
    server: Harness = seeded_server()
    opened(server)
    wire = Wire(server)
    if greeting:
        wire.send(greeting)
        await run_until_idle(server, wire)
        assert b" 101 " in wire.written[:20]
        wire.written.clear()
    for part in pieces(data):
        wire.send(part)
        await run_until_idle(server, wire)
    wire.close()
    await run_until_idle(server, wire)
    after = Wire(server)
    after.send(LIVES)
    await run_until_idle(server, after)
    assert after.written.startswith(b"HTTP/1.1 200 "), bytes(after.written[:80])
    after.close()
    await run_until_idle(server, after)
    server.gateway.abort()
    await run_until_idle(server, after)
    assert server.active_requests == 0, "a request was never over"
    return bytes(wire.written)


def http(data: bytes) -> None:
    """Check that every request gets a response, and none is an internal error."""
    with no_bugs():
        answers = asyncio.run(_serve(data, b""))
    assert b"HTTP/1.1 %d " % BUG not in answers, answers[-400:]


def frame(data: bytes) -> bytes:
    """Return a binary client frame with an all-zero mask (RFC 6455 §5.2)."""
    size = len(data)
    head = bytes((0x82, 0x80 | size)) if size < 126 else b"\x82\xfe" + size.to_bytes(2)
    return head + bytes(4) + data


@st.composite
def _rows(draw: st.DrawFn) -> list[Any]:
    route = draw(st.sampled_from(ROUTES))
    row = [draw(st.integers(0, 5)), route.method, draw(_targets(route)), draw(_body(route))]
    if draw(st.booleans()):
        row.append(
            draw(
                st.dictionaries(
                    st.sampled_from(["If-Match", "Idempotency-Key", "\n"]),
                    st.sampled_from(WORDS),
                    max_size=2,
                )
            )
        )
    return draw(st.sampled_from([row, row, row, [row[0], "CANCEL"], row[:3]]))


_FRAMES = damaged(st.lists(_rows(), min_size=1, max_size=4).map(msgspec.msgpack.encode))
STREAMS = st.one_of(
    st.lists(_FRAMES.filter(lambda data: len(data) < 65_536).map(frame), max_size=3).map(b"".join),
    damaged(_FRAMES.filter(lambda data: len(data) < 65_536).map(frame)),
)


def stream(data: bytes) -> None:
    """Check that the stream responds or closes with a reason, without an internal error."""
    with no_bugs():
        said = asyncio.run(_serve(data, GREETING))
    assert b"internal-error" not in said, said[-400:]
