"""GET /v1/stream: concurrent requests on one WebSocket, with responses in order of completion.

Each frame is a MessagePack array of requests or of responses:

    [id, method, target, body?, headers?]     a request, as over HTTP; the client chooses the id
    [id, "CANCEL"]                            cancels a request
    [id, status, revision, value, headers?]   a response; status 100 means that more will follow

Requests go through `HttpApp.handle`, as over HTTP. All responses of one event loop iteration are
sent in one frame. Closing the connection cancels its requests, as over HTTP.

With the handshake header of `flow.departure`, the id 0 is a watch that the client need not start.
Its message says that the node is stopping, and the client cancels it when the node may go on.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import starmap
from typing import Annotated, Any, cast

import msgspec
from aiohttp import WSCloseCode, WSMsgType
from aiohttp.abc import AbstractStreamWriter
from aiohttp.web import BaseRequest, WebSocketResponse
from multidict import CIMultiDict

from raftcoord.errors import LimitReached, Malformed, RaftcoordError
from raftcoord.server.connections.admission import Admission
from raftcoord.server.connections.connection import Connection
from raftcoord.server.connections.dispatch import CANCELLED, HttpApp
from raftcoord.server.connections.heartbeat import Heartbeat
from raftcoord.server.flow import departure, standbys
from raftcoord.server.flow.turn_queue import TurnQueue
from raftcoord.server.handling import streaming
from raftcoord.server.handling.auth import HEADER
from raftcoord.server.handling.encoded import to_msgpack
from raftcoord.server.handling.media import JSON, MSGPACK
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response, date, encode_ahead, is_large

MAX_FRAME = 1 << 20
BYTES_PER_INPUT = 256
"""Bytes of a request's target and body that weigh as much as a further request."""
MAX_IN_FLIGHT = 1_024
MAX_HEADERS = 128
"""Headers of one request, as over HTTP. A frame can hold 100,000."""
MORE = 100
NOTICE = 0
"""The id of the message that the node is stopping."""
MAX_UNREAD = 1 << 16
"""Bytes of unread responses above which the stream waits for its client."""
DRAIN_INTERVAL = 0.01
"""Seconds between checks whether the client has caught up."""


class RequestFrame(msgspec.Struct, array_like=True, gc=False):
    """A request as the client encodes it."""

    id: int
    method: str
    target: str = ""
    body: msgspec.Raw = msgspec.Raw(b"")
    headers: dict[str, str] | None = None


_decode = msgspec.msgpack.Decoder(Annotated[list[RequestFrame], msgspec.Meta(min_length=1)]).decode


class Stream:
    """The requests of one WebSocket.

    Args:
        inputs: limits the bursts of all streams together.
        authorization: the Authorization header of the handshake, or None.
    """

    def __init__(
        self,
        app: HttpApp,
        inputs: TurnQueue,
        transport: asyncio.Transport,
        authorization: str | None = None,
    ) -> None:
        self._app = app
        self._inputs = inputs
        self._authorization = authorization
        self._headers = self._with_defaults({})
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        self._open: dict[int, Request] = {}
        self._tasks: dict[int, asyncio.Task[None]] = {}  # of the requests without a response
        self._ready: dict[int, Response] = {}
        self._rows: list[tuple[Any, ...]] = []
        self._flush_scheduled = False
        self._bytes_written = 0
        self._checking_reader = False
        self._burst_end: asyncio.Handle | None = None
        self._reset_burst()

    # Requests.

    async def receive(self, data: bytes) -> None:
        """Start the requests of a frame from the client.

        Raises:
            Malformed: the frame is invalid, or reuses the id of a request in progress.
        """
        try:
            frames = _decode(data)
        except (ValueError, RecursionError) as error:
            allowed = "an array of [id, method, target, body?, headers?]"
            raise Malformed(f"invalid frame: {error}", field="frame", allowed=allowed) from None
        if self._burst_end is not None:
            self._burst_end.cancel()  # a buffered frame arrives before it runs
        for index, frame in enumerate(frames):
            self._burst_started += 1 + (len(frame.body) + len(frame.target)) // BYTES_PER_INPUT
            if (missing := self._burst_started - self._burst_admitted) > 0:
                # With one request per wait, a keepalive would follow a burst only after seconds.
                # The number of buffered frames is unknown, so assume that the burst doubles.
                wanted = max(len(frames) - index, self._burst_admitted)
                self._burst_admitted += await self._inputs.reserve(missing, wanted)
                await self.drain()
            if frame.method == "CANCEL":
                self._cancel(frame.id)
            elif frame.id in self._open:
                detail = f"request id {frame.id} is still in use"
                raise Malformed(detail, field="id", allowed="an unused id")
            else:
                self._start(frame)
        self._burst_end = self._loop.call_soon(self._reset_burst)

    def _reset_burst(self) -> None:
        self._burst_started, self._burst_admitted = 0, 1

    def _start(self, frame: RequestFrame) -> None:
        request = self._open[frame.id] = Request(
            method=frame.method,
            target=frame.target,
            headers=self._headers,
            transport=self._transport,
            data=bytes(frame.body),
            http=None,
            drain=self.drain,
        )
        self._app.request_started()
        try:
            self._check_in_flight(request)
            if frame.headers:
                request.headers = self._with_defaults(frame.headers)
        except (LimitReached, Malformed) as error:
            response, metrics = self._app.error_response(error, request), self._app.context.requests
            request.began = metrics.now()
            metrics.answered(request, response)
            self._respond(frame.id, response)
        else:
            self._tasks[frame.id] = self._loop.create_task(self._serve(frame.id, request))

    def _with_defaults(self, given: dict[str, str]) -> CIMultiDict[str]:
        if len(given) > MAX_HEADERS:
            text = f"the request has {len(given)} headers, at most {MAX_HEADERS} are allowed"
            raise Malformed(text, field="headers", limit=MAX_HEADERS, allowed="fewer headers")
        headers = CIMultiDict(given)
        if self._authorization is not None:
            headers.setdefault(HEADER, self._authorization)
        headers["Content-Type"] = MSGPACK
        # A stream has only one representation of a value, which uses the entity tags of JSON.
        headers.setdefault("Accept", JSON)
        return headers

    def _check_in_flight(self, request: Request) -> None:
        if len(self._open) > MAX_IN_FLIGHT:
            limit = 2 * MAX_IN_FLIGHT if self._has_priority(request) else MAX_IN_FLIGHT
            if len(self._open) > limit:
                detail = f"{limit} requests are in flight on this connection; wait for a response"
                raise LimitReached(detail, field="in_flight", limit=limit)

    def _has_priority(self, request: Request) -> bool:
        try:
            return self._app.resolve(request).has_priority(request)
        except RaftcoordError:
            return False

    async def _serve(self, number: int, request: Request) -> None:
        app = self._app
        response = await app.handle(request)
        if request.mark:  # the client has supplied an id
            response.headers += app.request_log.header(request)
        if response.messages is not None:
            response = await self._forward(number, request, response.messages)
        elif response.file is not None:
            response.file.close()
            error = Malformed("a stream cannot carry a file; download it over HTTP", field="target")
            response = app.error_response(error, request)
        elif is_large(response):
            await encode_ahead(response, app.context.pacer, msgpack=True)
            response.value = msgspec.Raw(b"".join(response.value))
        if self._tasks.pop(number, None) is not None:  # not stopped before its start
            self._respond(number, response)

    async def _forward(
        self, number: int, request: Request, messages: streaming.Messages
    ) -> Response:
        """Forward the messages of a watch, and return the error response that ends it."""
        try:
            while True:
                for kind, event_id, value in await messages.next():
                    event = {"event": kind, "id": event_id, "data": value}
                    self._rows.append((number, MORE, self._app.revision(), event))
                self._flush()
                await self.drain()
        except RaftcoordError as error:
            return self._app.error_response(error, request)
        finally:
            messages.close()

    def _cancel(self, number: int) -> None:
        if number in self._open:
            self._stop(number)
            self._respond(number, Response(None, status=CANCELLED))
        elif number == NOTICE:
            self._app.context.departure.discard(self)

    def _stop(self, number: int) -> None:
        """Stop a request and undo its acquire."""
        request, task = self._open[number], self._tasks.pop(number, None)
        self._app.context.gateway.abandon(request.sent)
        if task is None:
            return
        if not request.has_started and self._has_priority(request):
            # A release that is followed by a close must still be sent.
            self._loop.call_soon(task.cancel)
        else:
            task.cancel()

    def close(self) -> None:
        """Cancel all open requests, including those with an unwritten response."""
        self._app.context.departure.discard(self)
        self._ready.clear()  # a flush may still be scheduled
        for number in list(self._open):
            self._stop(number)
            self._finish(number)

    def _finish(self, number: int) -> None:
        del self._open[number]
        self._app.request_finished()

    def offer_to_move(self) -> None:
        """Let the node wait for this client when it stops."""
        self._app.context.departure.add(self, self._ask_to_move)

    # Responses.

    def _ask_to_move(self) -> None:
        event = {"event": "stopping", "id": None, "data": None}
        self._rows.append((NOTICE, MORE, self._app.revision(), event))
        self._flush()

    def _respond(self, number: int, response: Response) -> None:
        """Schedule a response, to be written with the others of this loop iteration."""
        self._ready[number] = response
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_scheduled = False
        if self._transport.is_closing():
            return  # `close` cancels the open requests
        ready, self._ready = self._ready, {}
        rows, self._rows = self._rows, []
        rows += starmap(self._row, ready.items())
        if rows:
            self._write_rows(rows)
        for number in ready:
            self._finish(number)

    def _row(self, request_id: int, response: Response) -> tuple[Any, ...]:
        revision = response.revision or self._app.revision()
        row = (request_id, response.status, revision, response.value)
        if not response.headers:
            return row
        lines = response.headers.decode().split("\r\n")[:-1]
        return (*row, dict(line.split(": ", 1) for line in lines))

    def _write_rows(self, rows: list[tuple[Any, ...]]) -> None:
        try:
            data = to_msgpack(rows)
        except Exception as error:  # noqa: BLE001  # one bad response must not affect the others
            if len(rows) == 1:
                number = rows[0][0]
                rows = [self._row(number, self._app.error_response(error, self._open[number]))]
            for row in rows:
                self._write_rows([row])
            return
        if len(data) > MAX_FRAME and len(rows) > 1:
            self._write_rows(rows[: len(rows) // 2])
            self._write_rows(rows[len(rows) // 2 :])
        else:
            self._transport.write(_frame_header(len(data)) + data)
            self._bytes_written += len(data)
            if not self._checking_reader:
                self._check_reader()

    # Slow readers.

    async def drain(self) -> bool:
        """Wait until the client has read most of the responses. Return whether that took time."""
        waited = False
        # aiohttp's own drain would wake only one of several waiters.
        while self._transport.get_write_buffer_size() > MAX_UNREAD:
            await asyncio.sleep(DRAIN_INTERVAL)
            waited = True
        return waited

    def _check_reader(self, previous: int | None = None) -> None:
        """Disconnect a client that lags and has read nothing since the previous check.

        Args:
            previous: the number of bytes that the client had read then.
        """
        unread = self._transport.get_write_buffer_size()
        self._checking_reader = unread > MAX_UNREAD
        if self._checking_reader:
            read, timeout = self._bytes_written - unread, streaming.SLOW_READER_TIMEOUT
            if read == previous:
                self._disconnect(f"slow-reader: nothing was read for {timeout:g} s")
            else:
                self._loop.call_later(timeout, self._check_reader, read)

    def _disconnect(self, reason: str) -> None:
        payload = int(WSCloseCode.POLICY_VIOLATION).to_bytes(2) + reason.encode()
        self._transport.write(bytes((0x88, len(payload))) + payload)
        self._transport.close()
        self._loop.call_later(streaming.LAST_MESSAGE_LINGER, self._transport.abort)


class StandbyStream(Stream):
    """A stream that its client has opened as a standby; see `standbys`.

    Attributes:
        on_use: called before each request, except for the status, which identifies the node.
    """

    on_use: Callable[[], None]

    def _start(self, frame: RequestFrame) -> None:
        if frame.target != "/v1/status":
            self.on_use()
        super()._start(frame)


def _frame_header(size: int) -> bytes:
    """Return the header of an unfragmented binary frame from a server (RFC 6455 §5.2)."""
    if size < 126:
        return bytes((0x82, size))
    if size < 1 << 16:
        return b"\x82\x7e" + size.to_bytes(2)
    return b"\x82\x7f" + size.to_bytes(8)


class StreamSocket(WebSocketResponse):
    """The response that upgrades a connection to a stream."""

    def __init__(self, app: HttpApp, inputs: TurnQueue, admission: Admission) -> None:
        super().__init__(max_msg_size=MAX_FRAME, compress=False)
        # The default Server header reveals the versions of aiohttp and Python.
        self.headers.update({"Date": date(), "Server": "raftcoord"})
        self._app = app
        self._inputs = inputs
        self._admission = admission

    async def prepare(self, request: BaseRequest) -> AbstractStreamWriter:
        """Complete the handshake, then serve the client until the connection closes."""
        writer = await super().prepare(request)
        connection = cast("Connection", request.protocol)
        connection.begin_stream()
        transport = request.transport
        if transport is None:
            return writer
        kind = StandbyStream if standbys.HEADER in request.headers else Stream
        stream = kind(self._app, self._inputs, transport, request.headers.get(HEADER))
        if isinstance(stream, StandbyStream):
            stream.on_use = partial(self._admission.end_standby, connection)
            self._admission.begin_standby(connection, transport)
        if departure.HEADER in request.headers:
            stream.offer_to_move()
        heartbeat = Heartbeat(connection, transport)
        try:
            while (message := await self.receive()).type is WSMsgType.BINARY:
                await stream.receive(message.data)
                await stream.drain()
        except RaftcoordError as error:
            heartbeat.stop()  # no frame may follow the close frame
            stream.close()
            asyncio.get_running_loop().call_later(streaming.LAST_MESSAGE_LINGER, transport.abort)
            reason = f"{error.slug}: {error.detail}".encode()[:120].decode(errors="ignore")
            await self.close(code=WSCloseCode.POLICY_VIOLATION, message=reason.encode())
        finally:
            heartbeat.stop()
            stream.close()
        return writer
