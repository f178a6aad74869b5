"""Responses and their serialization.

A response is serialized by hand and written in one piece, because building aiohttp's response
object costs more than the rest of the request (39,000 against 26,000 requests/s with an empty
handler).
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from email.utils import formatdate
from http import HTTPStatus
from typing import Any

from aiohttp.abc import AbstractStreamWriter
from aiohttp.web import BaseRequest, StreamResponse
from msgspec import Struct

from raftcoord.server.handling.encoded import to_json, to_msgpack
from raftcoord.server.handling.media import Headers, wants_msgpack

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
    """The encoded value of a large response; see `large`."""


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
        self._keep_alive = keep_alive
        self._payload_writer = None
        self._on_write_failed = on_write_failed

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


def streaming_head(response: Response, kind: bytes, revision: int, ending: bytes = CLOSE) -> bytes:
    """Serialize the head of a response of unknown length.

    Args:
        ending: the header line that tells the client how the body ends.
    """
    return b"%bContent-Type: %b\r\nRaftcoord-Revision: %d\r\n%b%b%b\r\n" % (
        _STATUS_LINES[response.status],
        kind,
        revision,
        response.headers,
        _date.line(),
        ending,
    )
