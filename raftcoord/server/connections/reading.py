"""A connection that reads simple requests itself (`heads`), and passes all others to aiohttp.

`HttpApp.handle` serves both kinds in the same way. A connection switches between them only at
request boundaries. It has one request in progress at a time, and buffers a bounded amount of
further input.
"""

import asyncio

from aiohttp.http import StreamWriter

from raftcoord.errors import RaftcoordError
from raftcoord.server.connections.binding import ReadingHandler
from raftcoord.server.connections.connection import Connection, Shared
from raftcoord.server.connections.heads import END, REQUEST_LINE, BoundaryTracker, HeadReader
from raftcoord.server.handling.media import wants_msgpack
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import encode_ahead, is_large, write_in_pieces

BODY_WAIT = 0.1
"""Seconds to wait for a body sent after its head, as by http.client, before aiohttp takes over."""
MAX_BUFFERED_BYTES = 16_384
MAX_BUFFERED_CHUNKS = 64
"""Input that is buffered while a request is in progress. Beyond either limit, reading pauses."""


class ReadingConnection(Connection, ReadingHandler):
    """A connection that serves simple requests without aiohttp's request objects."""

    __slots__ = (
        "_body_timer",
        "_boundaries",
        "_buffer_full",
        "_buffered",
        "_heads",
        "_incomplete",
        "_is_serving",
        "_next_request",
        "_worker",
    )

    def __init__(self, shared: Shared, heads: HeadReader) -> None:
        super().__init__(shared)
        self._heads = heads
        self._boundaries = BoundaryTracker(heads)
        self._worker: asyncio.Task[None] | None = None
        self._next_request: asyncio.Future[Request] = self.loop.create_future()
        self._is_serving = False
        self._incomplete: list[bytes] = []  # a simple request with a partial body
        self._body_timer: asyncio.TimerHandle | None = None
        self._buffered: list[bytes] = []  # input that arrived while a request was in progress
        self._buffer_full = False

    def _clean_up(self, exc: BaseException | None) -> None:
        self._pop_incomplete()
        self._buffered.clear()
        if self._worker is not None:
            self._worker.cancel()
            self._worker = None  # break the reference cycle
        if self._is_serving:
            self._finish()
        super()._clean_up(exc)

    def before_idle_check(self) -> None:
        """Keep aiohttp from closing the connection as idle while a request is in progress here."""
        if self._is_serving:
            self.idle_deadline = self.loop.time() + self.idle_timeout

    # Input.

    def _process(self, data: bytes) -> None:
        if self.carries_stream or not data:
            super()._process(data)
        elif self._is_serving:
            self._buffer(data)
        elif not self._incomplete:
            if not self._try_to_read(data):
                self._pass_to_aiohttp(data)
        else:
            self._incomplete.append(data)
            if not self._try_to_read(b"".join(self._incomplete)):
                self._flush_incomplete()

    def _try_to_read(self, data: bytes) -> bool:
        """Start a request if `data` is one simple request, possibly with an incomplete body."""
        line, end = REQUEST_LINE.match(data), data.find(END)
        if line is None or end < 0 or not self._is_idle():
            return False
        head, body = self._heads.read(data[line.end() : end]), data[end + len(END) :]
        if head.headers is None or len(body) > head.length:
            return False
        request = Request(line[1].decode(), line[2].decode(), head.headers, self.transport, body)
        try:
            if self._app.resolve(request).response is None:
                return False  # watches, downloads and WebSockets need aiohttp's request
        except RaftcoordError:
            return False
        if len(body) < head.length:
            if self._body_timer is None:
                self._incomplete.append(data)
                self._body_timer = self.loop.call_later(BODY_WAIT, self._flush_incomplete)
            return True
        if self._incomplete:
            self._pop_incomplete()
        self._heads.served += 1
        self._app.request_started()
        # Errors, too, are written by a task. libuv polls again, up to 48 times, while 1,024 or more
        # sockets are readable, so that many clients that retry at once would starve the timers.
        self._is_serving = True
        self.begin(request)
        self._next_request.set_result(request)
        if self._worker is None:
            self._worker = self.loop.create_task(self._work())
        return True

    def _is_idle(self) -> bool:
        """Return whether aiohttp holds no part of a request, and the client reads its responses."""
        return (
            self._awaits_request()
            and self._boundaries.at_boundary
            and self._boundaries.request_count == self.parsed_count
            and not self.is_writing_paused
            and not self.is_spare
        )

    def _pass_to_aiohttp(self, data: bytes) -> None:
        self._boundaries.feed(data)
        super()._process(data)

    def _flush_incomplete(self) -> None:
        for data in self._pop_incomplete():
            self._pass_to_aiohttp(data)

    def _pop_incomplete(self) -> list[bytes]:
        chunks, self._incomplete = self._incomplete, []
        if self._body_timer is not None:
            self._body_timer.cancel()
            self._body_timer = None
        return chunks

    def _buffer(self, data: bytes) -> None:
        # Chunks stay separate: aiohttp drops the valid requests of a chunk that has an invalid one.
        chunks = self._buffered
        chunks.append(data)
        full = len(chunks) >= MAX_BUFFERED_CHUNKS or sum(map(len, chunks)) > MAX_BUFFERED_BYTES
        if full and not self._buffer_full and self.transport is not None:
            self._buffer_full = True
            self.transport.pause_reading()

    def _process_buffered(self) -> None:
        while self._buffered and not self._is_serving:
            data = self._buffered.pop(0)
            if self._buffer_full and not self._buffered and self.transport is not None:
                self._buffer_full = False
                self.transport.resume_reading()
            self._process(data)

    # Output.

    async def _work(self) -> None:
        """Serve one request after the other. A task for each would cost 5 % more."""
        while True:
            await self._serve(await self._next_request)

    async def _serve(self, request: Request) -> None:
        """Handle a request and write its response, then process the buffered input."""
        self._next_request = self.loop.create_future()
        app, transport, is_written = self._app, self.transport, False
        try:
            response = await app.handle(request)
            if is_large(response):
                await encode_ahead(response, app.context.pacer, wants_msgpack(request.headers))
            data, rest = app.serialize(request, response)
            if transport is None or transport.is_closing():
                return
            if rest:
                await write_in_pieces(StreamWriter(self, self.loop), data, rest)
            else:
                transport.write(data)
            is_written = True
        except ConnectionError:
            return
        finally:
            if not is_written:
                app.context.gateway.abandon(request.sent)
                self.force_close()
        self._finish()
        self.idle_deadline = self.loop.time() + self.idle_timeout
        if self.is_closing:
            self._buffered.clear()
            transport.close()
        elif self._buffered:
            self._process_buffered()
        if self._input_ended and not self._owes_response():
            transport.close()

    def _finish(self) -> None:
        self._request = None
        self._is_serving = False
        self._app.request_finished()
