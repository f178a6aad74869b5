"""The messages of one gRPC call, on an HTTP/2 stream.

The client gets flow-control window only for bytes that the call has consumed, and the call sends
only as fast as the client reads. A stream that is blocked in either direction delays no other.
"""

import asyncio
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from typing import Final, Protocol
from urllib.parse import quote

from h2.connection import H2Connection

from raftcoord.server.flow.pacing import Pacer
from raftcoord.server.handling.request import BODY_TIMEOUT, MAX_BODY
from raftcoord.server.handling.streaming import SLOW_READER_TIMEOUT
from raftcoord.server.routes.etcd.wire import Code

FRAME: Final = 16 << 10
"""Bytes of a frame that every peer accepts (RFC 9113 §4.2). A longer message counts as large."""
MAX_UNSENT: Final = 64 << 20
"""Unsent bytes of a connection, above which a further large message fails its call."""
_PREFIX: Final = 5
"""Bytes before each message: a flag for compression, and the length."""
_HEADERS: Final = ((b":status", b"200"), (b"content-type", b"application/grpc"))
_UNESCAPED: Final = bytes(range(0x20, 0x7F)).replace(b"%", b"")
_MAX_TEXT: Final = 500

Encoded = Sequence[bytes | bytearray]
"""The pieces of one message."""


class CallFailed(Exception):
    """The status with which a call ends."""

    def __init__(self, code: Code, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text


class Owner(Protocol):
    """The part of `GrpcConnection` that a stream uses; it is documented there."""

    h2: H2Connection
    large_messages: asyncio.Semaphore
    writable: asyncio.Event
    unsent: int
    is_stopping: bool

    def flush_soon(self) -> None: ...


class Stream:
    """One stream. A single task receives from it; any number may send.

    Attributes:
        pacer: paces the messages in both directions; `later_pacer` after the first request.
        opened_at: time of the event loop at which its headers were parsed.
        readable: set it when `receive` may be able to continue.
        has_window: set it when the client may have enlarged a window.
        input_ended: the client has closed its side.
        is_closed: nothing more may be sent.
    """

    def __init__(
        self, owner: Owner, number: int, opened_at: float, *, pacer: Pacer, later_pacer: Pacer
    ) -> None:
        self._owner = owner
        self._number = number
        self.pacer = pacer
        self._later_pacer = later_pacer
        self.opened_at = opened_at
        self._unread = bytearray()
        self._unacknowledged = 0  # bytes that have been consumed
        self._unsent: deque[memoryview] = deque()
        self._sending = asyncio.Lock()
        self._headers: Sequence[tuple[bytes, bytes]] = _HEADERS  # until they are sent
        self.readable, self.has_window = asyncio.Event(), asyncio.Event()
        self.input_ended = self.is_closed = False

    def data_received(self, data: bytes) -> None:
        """Keep data until `receive` consumes it."""
        self._unread += data
        self.readable.set()

    async def receive(self, timeout: float | None = None) -> bytes | None:
        """Return the next message, or None after the last. Raises CallFailed.

        Args:
            timeout: seconds to wait for the start of the message; None for no limit.
        """
        prefix = await self._read(_PREFIX, timeout)
        if not prefix:
            return None
        size = int.from_bytes(prefix[1:])
        if prefix[0]:
            raise CallFailed(Code.UNIMPLEMENTED, "raftcoord reads no compressed messages")
        if size > MAX_BODY:
            text = f"the message has {size} bytes, raftcoord allows {MAX_BODY}"
            raise CallFailed(Code.RESOURCE_EXHAUSTED, text)
        async with self._owner.large_messages if size > FRAME else nullcontext():
            message = await self._read(size, BODY_TIMEOUT)
            await self.pacer.next_turn()  # for the caller, which decodes it
        # A watch or a long response would otherwise send one frame per round of all new calls.
        self.pacer = self._later_pacer
        if len(prefix) + len(message) < _PREFIX + size:
            raise CallFailed(Code.INVALID_ARGUMENT, "the stream ended within a message")
        return message

    async def _read(self, size: int, timeout: float | None) -> bytes:
        """Return `size` bytes; fewer at the end of the input."""
        data = self._consume(size)
        if len(data) == size:
            return bytes(data)
        try:
            async with asyncio.timeout(timeout):
                while len(data) < size and not self.input_ended:
                    self.check_node_running()
                    self.readable.clear()
                    await self.readable.wait()
                    data += self._consume(size - len(data))
        except TimeoutError:
            text = f"the message did not arrive within {timeout:g} s"
            raise CallFailed(Code.UNAVAILABLE, text) from None
        return bytes(data)

    def check_node_running(self) -> None:
        """Raise CallFailed if the node is stopping."""
        if self._owner.is_stopping:
            raise CallFailed(Code.UNAVAILABLE, "this node is stopping; try another")

    def _consume(self, most: int) -> bytearray:
        data = self._unread[:most]
        del self._unread[:most]
        self._unacknowledged += len(data)
        if self._unacknowledged > _PREFIX:  # one call of h2 serves a prefix and its message
            self._acknowledge()
        return data

    def _acknowledge(self) -> None:
        self._owner.h2.acknowledge_received_data(self._unacknowledged, self._number)
        self._unacknowledged = 0
        self._owner.flush_soon()

    async def send(self, messages: Iterable[Encoded]) -> None:
        """Send messages without another task's in between, in the order of the calls.

        If this is cancelled within a message, the next call sends the rest first.

        Raises:
            CallFailed: the client does not read.
        """
        async with self._sending:
            for pieces in messages:
                self._queue(pieces)
            while self._unsent:
                await self._owner.writable.wait()
                await self.pacer.next_turn()
                if not self._send_frame():
                    await self._wait_for_window()

    def _queue(self, pieces: Encoded) -> None:
        size = sum(map(len, pieces))
        if size > FRAME and self._owner.unsent > MAX_UNSENT:
            text = f"the response was dropped: this connection has over {MAX_UNSENT} unread bytes"
            raise CallFailed(Code.UNAVAILABLE, text)
        self._unsent += map(memoryview, (size.to_bytes(_PREFIX), *pieces))
        self._owner.unsent += _PREFIX + size

    def _send_frame(self) -> bool:
        """Send the next bytes, and return whether the client's window allowed any."""
        if self.is_closed:
            return False  # the cancellation of this task is on its way
        h2, frame = self._owner.h2, bytearray()
        size = min(h2.local_flow_control_window(self._number), FRAME)
        if size <= 0:
            return False
        while self._unsent and (free := size - len(frame)):
            piece = self._unsent.popleft()
            frame += piece[:free]
            if len(piece) > free:
                self._unsent.appendleft(piece[free:])
        if self._headers:
            h2.send_headers(self._number, self._headers)
            self._headers = ()
        h2.send_data(self._number, bytes(frame))
        self._owner.unsent -= len(frame)
        self._owner.flush_soon()
        return True

    async def _wait_for_window(self) -> None:
        self.has_window.clear()
        try:
            async with asyncio.timeout(SLOW_READER_TIMEOUT):
                await self.has_window.wait()
        except TimeoutError:
            text = f"the client has read nothing for {SLOW_READER_TIMEOUT:g} s"
            raise CallFailed(Code.UNAVAILABLE, text) from None

    def reject_http(self) -> None:
        """End a request that is no gRPC call, whose client would take status 200 for success."""
        self._headers = ((b":status", b"415"),)
        self.finish(Code.UNIMPLEMENTED, "HTTP/2 is only for gRPC; use HTTP/1.1")

    def finish(self, code: Code, text: str = "") -> None:
        """Send the status of the call, unless the stream is closed."""
        if self.is_closed:
            return
        self.is_closed = True
        trailers = [*self._headers, (b"grpc-status", b"%d" % code)]
        if text:
            escaped = quote(text[:_MAX_TEXT].strip(), _UNESCAPED, errors="replace")
            trailers.append((b"grpc-message", escaped.encode()))
        self._owner.h2.send_headers(self._number, trailers, end_stream=True)
        if not self.input_ended:
            self._owner.h2.reset_stream(self._number)  # RFC 9113 §8.1
        self._owner.flush_soon()

    def release(self) -> None:
        """Return the buffers of an ended call to the connection."""
        self._unacknowledged += len(self._unread)
        self._unread.clear()
        if self._unacknowledged:
            self._acknowledge()
        self._owner.unsent -= sum(map(len, self._unsent))
        self._unsent.clear()
