"""Responses and their serialization.

A response is serialized by hand and written in one piece, because building aiohttp's response
object costs more than the rest of the request (39,000 against 26,000 requests/s with an empty
handler).
"""

import asyncio
import time
from collections.abc import Callable
from email.utils import formatdate
from http import HTTPStatus
from typing import Any

from aiohttp.abc import AbstractStreamWriter
from aiohttp.web import BaseRequest, StreamResponse
from msgspec import Raw

from raftcoord.server.api.encoded import to_json, to_msgpack
from raftcoord.server.api.media import wants_msgpack
from raftcoord.server.gateway.waiters import AcquireWait

JSON = b"application/json"
PROBLEM = b"application/problem+json"
MSGPACK = b"application/msgpack"
NO_STORE = b"Cache-Control: no-store\r\n"
SAFE_METHODS = ("GET", "HEAD")
"""Methods with cacheable responses."""
VARY, _VARY_CONTENT = b"Vary: Accept\r\n", b"Vary: Accept, Content-Type\r\n"
"""The headers that select the format, declared for caches (RFC 9110 §12.5.5)."""

_HEAD = b"%bContent-Type: %b\r\nContent-Length: %d\r\nRaftcoord-Revision: %d\r\n%b%b%b\r\n"
_STATUS_LINES = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode() for status in HTTPStatus
}
_PIECE = 1 << 20
_NO_BODY = frozenset((204, 304))


class Response:
    """The result of a handler.

    Attributes:
        value: the body, as plain values or structs. Durations are in seconds.
        revision: revision of the state that the response reflects; 0 for the current one.
        headers: additional header lines, each ending in CR LF.
        close: whether to close the connection afterwards.
        messages: source of server-sent events to send instead of a value.
        upgrade: whether the connection becomes a WebSocket (`http.stream`).
        file: file to send instead of a value.
        media: the media type, if the value is bytes to send unchanged.
        wait: the acquire to abandon if the response cannot be written; set by `HttpApp`.
    """

    __slots__ = (
        "close",
        "file",
        "headers",
        "media",
        "messages",
        "problem",
        "revision",
        "status",
        "upgrade",
        "value",
        "wait",
    )

    def __init__(
        self,
        value: Any,
        revision: int = 0,
        *,
        status: int = 200,
        headers: bytes = b"",
        problem: bool = False,
        close: bool = False,
        messages: Any = None,
        upgrade: bool = False,
        file: Any = None,
        media: bytes | None = None,
    ) -> None:
        self.value = value
        self.revision = revision
        self.status = status
        self.headers = headers
        self.problem = problem
        self.close = close
        self.messages = messages
        self.upgrade = upgrade
        self.file = file
        self.media = media
        self.wait: AcquireWait | None = None


class SerializedResponse(StreamResponse):
    """An aiohttp response that is already serialized.

    Args:
        rest: the end of a large response, which is written piece by piece after `data`.

    Attributes:
        on_write_failed: called if the bytes cannot be written.
    """

    def __init__(self, data: bytes, keep_alive: bool, rest: memoryview | bytes = b"") -> None:
        # The base class is not initialized: its state only serves to build these bytes.
        self._data, self._rest = data, rest
        self._keep_alive = keep_alive
        self._payload_writer = None
        self.on_write_failed: Callable[[], None] | None = None

    async def prepare(self, request: BaseRequest) -> AbstractStreamWriter | None:
        """Write the response. Raises ConnectionError if the connection is closed."""
        protocol = request.protocol
        try:
            await request.writer.write(self._data)
            for at in range(0, len(self._rest), _PIECE):
                await request.writer.write(self._rest[at : at + _PIECE])
                await asyncio.sleep(0)  # a write waits only if the client is slower than the node
            if protocol.writing_paused:
                # aiohttp applies backpressure within a response, but not between responses. A
                # client that pipelines requests without reading would exhaust the node's memory.
                await request.writer.drain()
        except (ConnectionError, asyncio.CancelledError):
            if self.on_write_failed is not None:
                self.on_write_failed()
            raise
        return None

    async def write_eof(self, data: bytes = b"") -> None:
        """Do nothing: `prepare` has written everything."""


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


def serialize(response: Response, request: BaseRequest, revision: int) -> SerializedResponse:
    """Serialize a response in the format that the client prefers.

    Args:
        revision: value of the Raftcoord-Revision header.
    """
    keep_alive = request.keep_alive and not response.close
    msgpack, encoded = wants_msgpack(request), memoryview(b"")
    if type(response.value) is Raw:  # by `large.encode_ahead`; a copy could take 50 ms
        kind, body, encoded = MSGPACK if msgpack else JSON, b"", memoryview(response.value)
    else:
        kind, body = _body(response, msgpack=msgpack)
    if request.method in SAFE_METHODS and response.media is None and not response.problem:
        response.headers += _VARY_CONTENT if "Content-Type" in request.headers else VARY
    size = len(body) + len(encoded)
    head = _head(response, kind, size, revision, _connection(request, keep_alive))
    if request.method == "HEAD":
        return SerializedResponse(head, keep_alive)
    return SerializedResponse(head + body, keep_alive, encoded)


def serialize_json(response: Response, revision: int) -> bytes:
    """Serialize a response as JSON for a persistent HTTP/1.1 connection."""
    kind, body = _body(response, msgpack=False)
    return _head(response, kind, len(body), revision, b"") + body


class ResponseTemplate:
    """Format string for responses that differ only in body, revision and request id.

    Args:
        headers: additional header lines, with one placeholder for the request id.
    """

    def __init__(self, status: int, media: bytes, headers: bytes) -> None:
        self._status = status
        self._media = media
        self._headers = headers
        self._date = b""
        self._template = b""

    def current(self) -> bytes:
        """Return the format string with the current date.

        Its placeholders are the body size, the revision, the request id and the body.
        """
        date = _date.line()
        if date is not self._date:
            self._date = date
            head = _HEAD.replace(b"%d", b"%%d") % (
                _STATUS_LINES[self._status],
                self._media,
                self._headers,
                date,
                b"",
            )
            self._template = head + b"%b"
        return self._template


def streaming_head(response: Response, kind: bytes, revision: int) -> bytes:
    """Serialize the head of a response that ends when its connection closes."""
    return b"%bContent-Type: %b\r\nRaftcoord-Revision: %d\r\n%b%bConnection: close\r\n\r\n" % (
        _STATUS_LINES[response.status],
        kind,
        revision,
        response.headers,
        _date.line(),
    )


def _head(response: Response, kind: bytes, size: int, revision: int, connection: bytes) -> bytes:
    if response.status in _NO_BODY:  # no length or type either (RFC 9110 §8.6, §15.4.5)
        return b"%bRaftcoord-Revision: %d\r\n%b%b%b\r\n" % (
            _STATUS_LINES[response.status],
            revision,
            response.headers,
            _date.line(),
            connection,
        )
    return _HEAD % (
        _STATUS_LINES[response.status],
        kind,
        size,
        revision,
        response.headers,
        _date.line(),
        connection,
    )


def _body(response: Response, *, msgpack: bool) -> tuple[bytes, bytes]:
    if response.status in _NO_BODY:
        return JSON, b""
    if response.problem:
        return PROBLEM, to_json(response.value)
    if response.media is not None:
        return response.media, response.value
    if msgpack:
        return MSGPACK, to_msgpack(response.value)
    return JSON, to_json(response.value)


def _connection(request: BaseRequest, keep_alive: bool) -> bytes:
    if not keep_alive:
        return b"Connection: close\r\n"
    return b"" if request.version.minor else b"Connection: keep-alive\r\n"
