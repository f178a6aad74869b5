"""Responses and their serialization.

A response is serialized by hand and written in one piece, because building aiohttp's response
object costs more than the rest of the request (39,000 against 26,000 requests/s with an empty
handler). A ring, the holders of a lock and a lookup have no pages and can be tens of megabytes, so
`encode_ahead` encodes them incrementally.
"""

import asyncio
import time
from collections.abc import Callable, Iterator, Sequence
from email.utils import formatdate
from http import HTTPStatus
from operator import length_hint
from typing import Any

from aiohttp.abc import AbstractStreamWriter
from aiohttp.web import BaseRequest, StreamResponse
from msgspec import Struct

from raftcoord.errors import RaftcoordError
from raftcoord.server.flow.pacing import Pacer
from raftcoord.server.handling.encoded import to_json, to_msgpack
from raftcoord.server.handling.media import Headers, wants_msgpack
from raftcoord.shared.incremental import Incremental, batches

JSON = b"application/json"
PROBLEM = b"application/problem+json"
MSGPACK = b"application/msgpack"
NO_STORE = b"Cache-Control: no-store\r\n"
CLOSE, KEEP_ALIVE = b"Connection: close\r\n", b"Connection: keep-alive\r\n"
SAFE_METHODS = ("GET", "HEAD")
"""Methods with cacheable responses."""
_VARY, _VARY_CONTENT = b"Vary: Accept\r\n", b"Vary: Accept, Content-Type\r\n"
"""The headers that select the format, declared for caches (RFC 9110 §12.5.5)."""

_WHOLE = b"%bContent-Type: %b\r\nContent-Length: %d\r\nRaftcoord-Revision: %d\r\n%b%b%b\r\n%b"
_EMPTY = b"%bRaftcoord-Revision: %d\r\n%b%b%b\r\n"
_STATUS_LINES = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode() for status in HTTPStatus
}
_NO_BODY = frozenset((204, 304))


class Pieces(list[bytearray]):
    """The encoded value of a large response; see `encode_ahead`."""


class Small(dict[str, Any]):
    """An object that is encoded at once although it has a long list or object; see `is_large`."""


Rest = Sequence[bytearray]
"""The body of a large response; empty for any other."""


class Response(Struct, eq=False):
    """The result of a handler.

    Attributes:
        value: the body, as plain values or structs. Durations are in seconds.
        revision: revision of the state that the response reflects; 0 for the current one.
        headers: additional header lines, each ending in CR LF.
        problem: whether the value describes an error.
        messages: source of server-sent events to send instead of a value.
        upgrade: whether the connection becomes a WebSocket (`connections.stream`).
        file: file to send instead of a value.
        media: the media type, if the value is bytes to send unchanged, or if the messages are
            lines of JSON.
        last_line: for lines of JSON, converts the error that ends them into a last one, or None.
    """

    value: Any
    revision: int = 0
    status: int = 200
    headers: bytes = b""
    problem: bool = False
    messages: Any = None
    upgrade: bool = False
    file: Any = None
    media: bytes | None = None
    last_line: Callable[[RaftcoordError], Any] | None = None


class SerializedResponse(StreamResponse):
    """An aiohttp response that is already serialized.

    Args:
        rest: the end of a large response, which is written piece by piece after `data`.
        on_write_failed: called if the bytes cannot be written.
    """

    def __init__(
        self,
        data: bytes,
        keep_alive: bool,
        rest: Rest = (),
        on_write_failed: Callable[[], None] = lambda: None,
    ) -> None:
        # The base class is not initialized: its state only serves to build these bytes.
        self._data, self._rest = data, rest
        self._stays_open = keep_alive
        self._on_write_failed = on_write_failed

    @property
    def keep_alive(self) -> bool:
        return self._stays_open

    async def prepare(self, request: BaseRequest) -> AbstractStreamWriter | None:
        """Write the response. Raises ConnectionError if the connection is closed."""
        try:
            await write_in_pieces(request.writer, self._data, self._rest)
            if request.protocol.writing_paused:
                # aiohttp applies backpressure within a response, but not between responses. A
                # client that pipelines requests without reading would exhaust the node's memory.
                await request.writer.drain()
        except (ConnectionError, asyncio.CancelledError):
            self._on_write_failed()
            raise
        return None

    async def write_eof(self, data: bytes = b"") -> None:
        """Do nothing: `prepare` has written everything."""


async def write_in_pieces(writer: AbstractStreamWriter, data: bytes, rest: Rest) -> None:
    """Write the result of `serialize`. Raises ConnectionError if the connection is closed."""
    await writer.write(data)
    for piece in rest:
        await writer.write(piece)
        await asyncio.sleep(0)  # a write waits only if the client is slower than the node


class _Date:
    """The Date header (RFC 9110 §6.6.1), formatted once per second."""

    def __init__(self) -> None:
        self._second = 0
        self._line = b""

    def line(self) -> bytes:
        second = int(time.time())
        if second != self._second:
            self._second = second
            self._line = f"Date: {formatdate(second, usegmt=True)}\r\n".encode()
        return self._line


_date = _Date()


def date() -> str:
    """Return the current value of the Date header."""
    return _date.line()[len(b"Date: ") : -2].decode()


def serialize(
    response: Response, method: str, headers: Headers, revision: int, connection: bytes = b""
) -> tuple[bytes, Rest]:
    """Serialize a response in the format that the client prefers. Return its start and the rest.

    Args:
        method, headers: those of the request.
        revision: value of the Raftcoord-Revision header.
        connection: a Connection header line, if one is needed.
    """
    status, value, lines = response.status, response.value, response.headers
    rest: Rest = ()
    if response.problem:
        kind, body = PROBLEM, to_json(value)
    elif response.media is not None:
        kind, body = response.media, value
    else:
        kind, encode = (MSGPACK, to_msgpack) if wants_msgpack(headers) else (JSON, to_json)
        if type(value) is Pieces:
            body, rest = b"", value
        else:
            body = encode(value)
        if method in SAFE_METHODS:
            lines += _VARY_CONTENT if "Content-Type" in headers else _VARY
    line, date = _STATUS_LINES[status], _date.line()
    if status in _NO_BODY:  # no length or type either (RFC 9110 §8.6, §15.4.5)
        return _EMPTY % (line, revision, lines, date, connection), ()
    size = sum(map(len, rest)) if rest else len(body)
    if method == "HEAD":
        body, rest = b"", ()
    return _WHOLE % (line, kind, size, revision, lines, date, connection, body), rest


def streaming_head(response: Response, kind: bytes, ending: bytes = CLOSE) -> bytes:
    """Serialize the head of a response of unknown length.

    Args:
        ending: the header line that tells the client how the body ends.
    """
    return b"%bContent-Type: %b\r\nRaftcoord-Revision: %d\r\n%b%b%b\r\n" % (
        _STATUS_LINES[response.status],
        kind,
        response.revision,
        response.headers,
        _date.line(),
        ending,
    )


PER_YIELD = 15
"""Maximum entries per step. MessagePack frames up to 15 with one byte, which is easy to strip."""
MIN_YIELDS = 64
"""Steps for a shorter collection: each of the 100 keys of a lookup can have 500 KB of members."""
PIECE = 1 << 20
"""Bytes that are written in one turn."""
_COLLECTIONS = frozenset((list, dict))
_ARRAY_32, _MAP_32 = b"\xdd", b"\xdf"


def is_large(response: Response) -> bool:
    """Return whether the value of a response has a long list or object."""
    body = response.value
    return (
        type(body) is dict
        # Nearly all responses fail one of these two tests, which need no Python call per value.
        and not _COLLECTIONS.isdisjoint(map(type, body.values()))
        and max(map(length_hint, body.values())) > PER_YIELD
        and not response.problem
        and "next" not in body  # pages are bounded
        and any(map(_is_long, body.values()))
    )


async def encode_ahead(response: Response, pacer: Pacer, msgpack: bool) -> None:
    """Replace the value of a large response by its encoding."""
    parts = _as_msgpack(response.value) if msgpack else _as_json(response.value)
    response.value = await pacer.run(_collect(parts))


def _collect(parts: Iterator[bytes]) -> Incremental[Pieces]:
    """Join parts into pieces. A single buffer of 50 MB would take 60 ms to grow."""
    pieces = Pieces([bytearray()])
    for part in parts:
        if len(pieces[-1]) >= PIECE:
            pieces.append(bytearray())
        pieces[-1] += part
        yield
    return pieces


def _is_long(value: Any) -> bool:
    return type(value) in _COLLECTIONS and len(value) > PER_YIELD


def _as_json(body: dict[str, Any]) -> Iterator[bytes]:
    for number, (field, value) in enumerate(body.items()):
        yield (b"," if number else b"{") + to_json(field) + b":"
        if _is_long(value):
            start, end = (b"[", b"]") if isinstance(value, list) else (b"{", b"}")
            for part in _parts(value):
                yield start + to_json(part)[1:-1]
                start = b","
            yield end
        else:
            yield to_json(value)
    yield b"}"


def _as_msgpack(body: dict[str, Any]) -> Iterator[bytes]:
    yield _MAP_32 + len(body).to_bytes(4)
    for field, value in body.items():
        yield to_msgpack(field)
        if _is_long(value):
            yield (_ARRAY_32 if isinstance(value, list) else _MAP_32) + len(value).to_bytes(4)
            for part in _parts(value):
                yield to_msgpack(part)[1:]
        else:
            yield to_msgpack(value)


def _parts(value: list[Any] | dict[str, Any]) -> Iterator[list[Any] | dict[str, Any]]:
    size = min(len(value) // MIN_YIELDS + 1, PER_YIELD)
    return (
        batches(value, size) if isinstance(value, list) else map(dict, batches(value.items(), size))
    )
