"""What goes back to a caller, and its bytes.

An answer is written in one piece by hand: building it through the library's response costs more
than all the rest of a request (39,000 requests/s against 26,000 with an empty handler).
"""

import asyncio
import time
from collections.abc import Callable
from email.utils import formatdate
from http import HTTPStatus
from typing import Any

import msgspec
from aiohttp.abc import AbstractStreamWriter
from aiohttp.web import BaseRequest, StreamResponse

from raftcoord.server.api.media import wants_msgpack
from raftcoord.server.gateway.waiters import AcquireWait

JSON = b"application/json"
PROBLEM = b"application/problem+json"
MSGPACK = b"application/msgpack"
NO_STORE = b"Cache-Control: no-store\r\n"
SAFE = ("GET", "HEAD")
"""Methods whose responses may be cached."""
VARY, _VARY_CONTENT = b"Vary: Accept\r\n", b"Vary: Accept, Content-Type\r\n"
"""What `wants_msgpack` decided by, for caches between client and node (RFC 9110 §12.5.5)."""

_HEAD = b"%bContent-Type: %b\r\nContent-Length: %d\r\nRaftcoord-Revision: %d\r\n%b%b%b\r\n"
to_json = msgspec.json.Encoder().encode
_to_msgpack = msgspec.msgpack.Encoder().encode
_STATUS_LINES = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode() for status in HTTPStatus
}
_NO_BODY = frozenset((204, 304))


class Response:
    """What a handler gives back.

    value: plain values or structs, durations in seconds.
    revision: of the state it was evaluated at; 0 where the door may take the present one.
    headers: further ones, each ended by CR LF.
    close: the connection cannot be used any more.
    messages: what follows, where the answer goes on (`event_stream`); then there is no value.
    upgrade: the connection becomes a WebSocket (`stream`).
    file: what follows, where the answer is one (`file_stream`); then there is no value.
    media: of a value that is bytes and goes out as it is.
    wait: what its handler acquired, to be abandoned where this cannot be written; the door sets it.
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


class WrittenResponse(StreamResponse):
    """A response whose bytes are ready. unwritten: called where they cannot be written."""

    def __init__(self, data: bytes, keep_alive: bool) -> None:
        # Nothing of the base is set up: all it would do is to make these bytes.
        self._data = data
        self._keep_alive = keep_alive
        self._payload_writer = None
        self.unwritten: Callable[[], None] | None = None

    async def prepare(self, request: BaseRequest) -> AbstractStreamWriter | None:
        """Write it. Raises ConnectionError where the connection is closed already."""
        protocol = request.protocol
        try:
            await request.writer.write(self._data)
            if protocol.writing_paused:
                # aiohttp waits for who reads slowly within one answer, but not from one answer to
                # the next: who asks on without reading would be answered until memory ends.
                await request.writer.drain()
        except (ConnectionError, asyncio.CancelledError):
            if self.unwritten is not None:
                self.unwritten()
            raise
        return None

    async def write_eof(self, data: bytes = b"") -> None:
        """All is written."""


class _Date:
    """The Date header (RFC 9110 §6.6.1), made once a second."""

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
    """What the Date header says now."""
    return _date.line()[len(b"Date: ") : -2].decode()


def write(answer: Response, request: BaseRequest, revision: int) -> WrittenResponse:
    """The response for an answer, in the format that the request wants.

    Args:
        revision: what stands in its header.
    """
    keep_alive = request.keep_alive and not answer.close
    kind, body = _body(answer, msgpack=wants_msgpack(request))
    if request.method in SAFE and answer.media is None and not answer.problem:
        answer.headers += _VARY_CONTENT if "Content-Type" in request.headers else VARY
    head = _head(answer, kind, len(body), revision, _connection(request, keep_alive))
    if request.method == "HEAD":
        body = b""
    return WrittenResponse(head + body, keep_alive)


def plain(answer: Response, revision: int) -> bytes:
    """The bytes of an answer to who reads JSON and keeps an HTTP/1.1 connection open."""
    kind, body = _body(answer, msgpack=False)
    return _head(answer, kind, len(body), revision, b"") + body


class Success:
    """Successful JSON responses that differ only in their value, revision and request number.

    Args:
        headers: further lines, with one place for the number.
    """

    def __init__(self, headers: bytes) -> None:
        self._headers = headers
        self._date = b""
        self._template = b""

    def template(self) -> bytes:
        """Return the bytes of a response of this second, with places for the size of its body, the
        revision, the request's number and the body."""
        date = _date.line()
        if date is not self._date:
            self._date = date
            head = _HEAD.replace(b"%d", b"%%d") % (
                _STATUS_LINES[200],
                JSON,
                self._headers,
                date,
                b"",
            )
            self._template = head + b"%b"
        return self._template


def opening(answer: Response, kind: bytes, revision: int) -> bytes:
    """The head of an answer that ends with its connection."""
    return b"%bContent-Type: %b\r\nRaftcoord-Revision: %d\r\n%b%bConnection: close\r\n\r\n" % (
        _STATUS_LINES[answer.status],
        kind,
        revision,
        answer.headers,
        _date.line(),
    )


def _head(answer: Response, kind: bytes, size: int, revision: int, connection: bytes) -> bytes:
    if answer.status in _NO_BODY:  # nor a length or type of one (RFC 9110 §8.6, §15.4.5)
        return b"%bRaftcoord-Revision: %d\r\n%b%b%b\r\n" % (
            _STATUS_LINES[answer.status],
            revision,
            answer.headers,
            _date.line(),
            connection,
        )
    return _HEAD % (
        _STATUS_LINES[answer.status],
        kind,
        size,
        revision,
        answer.headers,
        _date.line(),
        connection,
    )


def _body(answer: Response, *, msgpack: bool) -> tuple[bytes, bytes]:
    if answer.status in _NO_BODY:
        return JSON, b""
    if answer.problem:
        return PROBLEM, to_json(answer.value)
    if answer.media is not None:
        return answer.media, answer.value
    if msgpack:
        return MSGPACK, _to_msgpack(answer.value)
    return JSON, to_json(answer.value)


def _connection(request: BaseRequest, keep_alive: bool) -> bytes:
    if not keep_alive:
        return b"Connection: close\r\n"
    return b"" if request.version.minor else b"Connection: keep-alive\r\n"
