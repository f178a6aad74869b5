"""Streaming responses: server-sent events (WHATWG HTML §9.2), JSON lines and file downloads.

Data is fetched from its source only as fast as the client reads it. A client that reads nothing for
`SLOW_READER_TIMEOUT` seconds is disconnected; a watch first tries to send it the reason.
"""

import asyncio
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple, Protocol

from aiohttp.abc import AbstractStreamWriter
from aiohttp.web import BaseRequest

from raftcoord.errors import RaftcoordError, SlowReader
from raftcoord.server.handling.encoded import Encoded, to_json
from raftcoord.server.handling.problems import problem
from raftcoord.server.handling.response import (
    CLOSE,
    JSON,
    Pieces,
    Response,
    SerializedResponse,
    streaming_head,
)

EVENTS = "text/event-stream"
SLOW_READER_TIMEOUT = 15.0
LAST_MESSAGE_LINGER = 2.0
"""Seconds that a client has to read the final error message."""
DRAIN_INTERVAL = 0.01
"""Seconds between checks whether a slow reader has caught up."""

UNBUFFERED = b"X-Accel-Buffering: no\r\n"
"""Makes nginx, and proxies that follow its convention, forward each event immediately. By default
nginx buffers 4 or 8 KB of a response.
"""

CHUNK: Final = 256 << 10
SLICE: Final = 32 << 10
"""Bytes of a watch that are written at once. TLS, and asyncio before Python 3.12, copy what they
cannot send yet, so a whole message would take its size again for each of its watchers.
"""

_Piece = bytes | bytearray | memoryview


class Message(NamedTuple):
    """One server-sent event.

    Attributes:
        kind: the event type; empty for the default, `end` for the last message.
        id: the position from which a client can resume after this message.
        value: the payload; None if the message only updates the id.
    """

    kind: str
    id: str
    value: Any


class Messages(Protocol):
    """Source of the messages of an event stream."""

    async def next(self) -> list[Message]:
        """Wait for the next messages. Raises RaftcoordError when the stream ends."""

    def close(self) -> None:
        """Release the source."""


class EventStream(SerializedResponse):
    """Response that sends server-sent events until its connection closes."""

    def __init__(self, response: Response, messages: Messages) -> None:
        response.headers += UNBUFFERED
        super().__init__(streaming_head(response, EVENTS.encode()), keep_alive=False)
        self._messages = messages

    async def prepare(self, request: BaseRequest) -> AbstractStreamWriter | None:
        """Write messages until the source ends or the client stops reading."""
        try:
            await super().prepare(request)
            _limit_buffer(request)
            while True:
                await _write(request, _pieces(await self._messages.next()))
        except RaftcoordError as error:
            _close(request, _serialize(Message("end", "", problem(error).value)))
        finally:
            self._messages.close()
        return None


class ChunkStream(SerializedResponse):
    """Response that sends the value of each message as a line of JSON, in a chunk of its own.

    etcd's clients depend on that framing. HTTP/1.0 has no chunks (RFC 9112 §7.1).

    A chunked response must not announce `Connection: close`. Python's http.client would then drop
    its reference to the socket, which Patroni shuts down to restart its watch after an election.
    Patroni would wait for that restart in vain, and demote its primary.
    """

    def __init__(self, response: Response, messages: Messages, *, chunked: bool) -> None:
        response.headers += UNBUFFERED
        ending = b"Transfer-Encoding: chunked\r\n" if chunked else CLOSE
        head = streaming_head(response, JSON, ending)
        super().__init__(head, keep_alive=False)
        self._messages = messages
        self._last_line = response.last_line
        self._chunked = chunked

    async def prepare(self, request: BaseRequest) -> AbstractStreamWriter | None:
        """Write messages until the source ends or the client stops reading."""
        try:
            await super().prepare(request)
            _limit_buffer(request)
            while True:
                await _write(request, self._lines(await self._messages.next()))
        except RaftcoordError as error:
            last = None if self._last_line is None else self._last_line(error)
            line = b"" if last is None else b"".join(self._line(last))
            _close(request, line + b"0\r\n\r\n" * self._chunked)
        finally:
            self._messages.close()
        return None

    def _lines(self, messages: list[Message]) -> Iterator[_Piece]:
        for message in messages:
            yield from self._line(message.value)

    def _line(self, value: Any) -> list[_Piece]:
        """Return the pieces of a line. Those of a large value are shared with other responses."""
        pieces: list[_Piece] = [*value, b"\n"] if type(value) is Pieces else [to_json(value), b"\n"]
        return [b"%x\r\n" % sum(map(len, pieces)), *pieces, b"\r\n"] if self._chunked else pieces


def _pieces(messages: list[Message]) -> Iterator[_Piece]:
    """Serialize messages. A large encoded value is not copied: a ring can have 25 MB."""
    for message in messages:
        value = message.value
        if isinstance(value, Encoded) and len(value.json) >= SLICE:
            fields = _serialize(message._replace(value=None)).removesuffix(b"\n")
            yield from (fields, b"data: ", memoryview(value.json), b"\n\n")
        else:
            yield _serialize(message)


def _slices(pieces: Iterable[_Piece]) -> Iterator[_Piece]:
    """Join small pieces to about `SLICE`, and split large ones without copying them."""
    joined = bytearray()
    for piece in pieces:
        is_large = len(piece) >= SLICE
        if joined and (is_large or len(joined) >= SLICE):
            yield joined
            joined = bytearray()
        if is_large:
            yield from (memoryview(piece)[at : at + SLICE] for at in range(0, len(piece), SLICE))
        else:
            joined += piece
    if joined:
        yield joined


async def _write(request: BaseRequest, pieces: Iterable[_Piece]) -> None:
    """Write the pieces of whole messages, as fast as the client reads them. Raises SlowReader."""
    slices = _slices(pieces)
    try:
        for data in slices:
            await request.writer.write(data, drain=False)  # type: ignore[call-arg]
            if request.protocol.writing_paused:
                async with asyncio.timeout(SLOW_READER_TIMEOUT):
                    await request.writer.drain()
    except TimeoutError:
        await _finish_or_abort(request, slices)
        raise SlowReader(
            f"nothing was read for {SLOW_READER_TIMEOUT:g} s", seconds=SLOW_READER_TIMEOUT
        ) from None


async def _finish_or_abort(request: BaseRequest, rest: Iterator[_Piece]) -> None:
    """Give a slow reader some time to take the rest: an error cannot follow half a message."""
    try:
        async with asyncio.timeout(LAST_MESSAGE_LINGER):
            for data in rest:
                # aiohttp's drain cannot be awaited again after it was cancelled.
                while request.protocol.writing_paused:  # noqa: ASYNC110
                    await asyncio.sleep(DRAIN_INTERVAL)
                await request.writer.write(data, drain=False)  # type: ignore[call-arg]
    except TimeoutError:
        if request.transport is not None:
            request.transport.abort()


def _limit_buffer(request: BaseRequest) -> None:
    """Make the transport pause after one slice. With TLS, it would buffer 512 KiB."""
    if request.transport is not None:
        request.transport.set_write_buffer_limits(SLICE)


def _close(request: BaseRequest, last: bytes) -> None:
    transport = request.transport
    if transport is not None and not transport.is_closing():
        transport.write(last)
        transport.close()
        asyncio.get_running_loop().call_later(LAST_MESSAGE_LINGER, transport.abort)


def _serialize(message: Message) -> bytes:
    kind = b"event: %b\n" % message.kind.encode() if message.kind else b""
    event_id = b"id: %b\n" % message.id.encode() if message.id else b""
    data = b"data: %b\n" % to_json(message.value) if message.value is not None else b""
    return b"%b%b%b\n" % (kind, event_id, data)


class Download(Protocol):
    """An open file."""

    async def read(self, size: int) -> bytes:
        """Read the next bytes, up to `size`. Raises OSError."""

    def close(self) -> None:
        """Close the file."""


class FileStream(SerializedResponse):
    """Response that sends a file and closes the connection.

    The client detects a failed download by comparing its size with Content-Length.
    """

    def __init__(self, response: Response, file: Download) -> None:
        super().__init__(streaming_head(response, b"application/octet-stream"), keep_alive=False)
        self._file = file

    async def prepare(self, request: BaseRequest) -> AbstractStreamWriter | None:
        """Write the whole file, unless the client stops reading."""
        try:
            await super().prepare(request)
            while request.method != "HEAD" and (data := await self._file.read(CHUNK)):
                async with asyncio.timeout(SLOW_READER_TIMEOUT):
                    await request.writer.write(data)
                    await request.writer.drain()
        except (OSError, TimeoutError):
            if request.transport is not None:
                request.transport.abort()
        finally:
            self._file.close()
        return None
