"""GET /v1/stream: concurrent requests on one WebSocket, with responses in order of completion.

Each frame is a MessagePack array of requests or of responses:

    [id, method, target, body?, headers?]     a request, as over HTTP; the client chooses the id
    [id, "CANCEL"]                            cancels a request
    [id, status, revision, value, headers?]   a response; status 100 means that more will follow

Requests go through the same routes and validation as over HTTP. Lock writes and keepalives, which
are most of the traffic, skip their handlers (`dispatch.DirectRequest`). All responses of one event
loop iteration are sent in one frame. Closing the connection cancels its requests, as over HTTP.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Annotated, Any, cast

import msgspec
from aiohttp import WSCloseCode, WSMsgType
from aiohttp.abc import AbstractStreamWriter
from aiohttp.web import BaseRequest, WebSocketResponse
from multidict import CIMultiDict

from raftcoord.errors import LimitReached, Malformed, RaftcoordError
from raftcoord.server.api import streaming
from raftcoord.server.api.auth import HEADER
from raftcoord.server.api.client_certificates import peer_certificate
from raftcoord.server.api.encoded import to_msgpack
from raftcoord.server.api.large import encode_ahead
from raftcoord.server.api.request import PACED_BODY, Request
from raftcoord.server.api.response import Response, date
from raftcoord.server.api.router import Handler
from raftcoord.server.gateway.outcomes import CommandOutcome, GroupResult, too_many
from raftcoord.server.http.connection import peer_address
from raftcoord.server.http.dispatch import CANCELLED, Channel, DirectRequest, Dispatched, HttpApp
from raftcoord.server.operations.quotas import is_vital
from raftcoord.server.routes import locks, sessions
from raftcoord.steps import Steps

MAX_FRAME = 1 << 20
FRAMES_PER_ITERATION = 64
"""Frames read from one client before yielding to the event loop."""
WORK_PER_ITERATION = 32 << 10
"""Bytes of requests started before yielding to the event loop. A frame can hold 300,000."""
REQUEST_WORK, HANDLER_WORK = 64, 320
"""Bytes that a request counts for besides its target and body, and further ones for its handler."""
MAX_IN_FLIGHT = 1_024
HEARTBEAT = 15.0
MORE = 100
MAX_UNREAD = 1 << 16
"""Bytes of unread responses above which the stream waits for its client."""
DRAIN_INTERVAL = 0.01
"""Seconds between checks whether the client has caught up."""

_LOCKS, _SESSIONS = "/v1/locks/", "/v1/sessions/"
_KEEPALIVE = "/keepalive"


class RequestFrame(msgspec.Struct, array_like=True, gc=False):
    """A request as the client encodes it."""

    id: int
    method: str
    target: str = ""
    body: msgspec.Raw = msgspec.Raw(b"")
    headers: dict[str, str] | None = None


_decode = msgspec.msgpack.Decoder(Annotated[list[RequestFrame], msgspec.Meta(min_length=1)]).decode


class _HttpAdapter:
    """The part of aiohttp's request interface that handlers use, for a request on a stream."""

    __slots__ = ("_data", "headers", "transport")

    def __init__(
        self, frame: RequestFrame, authorization: str | None, transport: asyncio.Transport
    ) -> None:
        self.transport = transport  # for the client certificate
        self.headers = CIMultiDict(frame.headers or {})
        if authorization is not None:
            self.headers.setdefault(HEADER, authorization)
        self.headers["Content-Type"] = "application/msgpack"
        # A stream has only one representation of a value, which uses the entity tags of JSON.
        self.headers.setdefault("Accept", "application/json")
        self._data = bytes(frame.body)

    @property
    def content(self) -> "_HttpAdapter":
        return self

    @property
    def remote(self) -> str:
        return peer_address(self.transport)

    def is_eof(self) -> bool:
        return True

    def read_nowait(self) -> bytes:
        return self._data


class StreamRequest(DirectRequest):
    """A request in progress on a stream.

    Attributes:
        task: runs its handler, unless it was submitted directly.
        handler: identifies its route in the metrics, if it was submitted directly.
    """

    __slots__ = ("cancelled", "frame", "handler", "task")

    def __init__(self, channel: Channel, frame: RequestFrame, now: float) -> None:
        super().__init__(channel, now)
        self.frame = frame
        self.handler: Handler | None = None
        self.task: asyncio.Task[None] | None = None
        self.cancelled = False

    def line(self) -> tuple[str, str]:
        return self.frame.method, self.frame.target

    def cancel(self) -> None:
        """Stop the request. A grouped acquire is undone later, when its outcome arrives."""
        self.cancelled = True
        self.link_submission()
        if self.task is not None and not self.task.done():
            self.task.cancel()  # the handler undoes its own acquire
        else:
            self.abandon_wait()


class Stream:
    """The requests of one WebSocket.

    Args:
        authorization: the Authorization header of the handshake, or None.
    """

    def __init__(
        self, app: HttpApp, transport: asyncio.Transport, authorization: str | None = None
    ) -> None:
        self._app = app
        self._authorization = authorization
        self._requests = app.context.requests
        self._transport = transport
        self._channel = Channel(
            app,
            peer_address(transport),
            peer_certificate(transport),
            msgpack=True,
            on_outcome=self._on_outcome,
            on_group=self._on_group,
        )
        self._loop = asyncio.get_running_loop()
        self._open: dict[int, StreamRequest] = {}
        self._ready: dict[StreamRequest, Callable[[], Response]] = {}
        self._groups: list[tuple[list[StreamRequest], CommandOutcome | GroupResult]] = []
        self._rows: list[tuple[Any, ...]] = []
        self._flush_scheduled = False
        self._bytes_written = self._work = 0
        self._checking_reader = False

    # Requests.

    def receive(self, data: bytes) -> Steps[None]:
        """Process a frame from the client. A step ends after each `WORK_PER_ITERATION`.

        Raises:
            Malformed: the frame is invalid, or reuses the id of a request in progress.
        """
        try:
            frames = _decode(data)
        except (ValueError, RecursionError) as error:
            allowed = "an array of [id, method, target, body?, headers?]"
            raise Malformed(f"invalid frame: {error}", field="frame", allowed=allowed) from None
        for frame in frames:
            if frame.method == "CANCEL":
                self._cancel(frame.id)
            elif frame.id in self._open:
                detail = f"request id {frame.id} is still in use"
                raise Malformed(detail, field="id", allowed="an unused id")
            else:
                self._start(frame)
            self._work += REQUEST_WORK + len(frame.body) + len(frame.target)
            if self._work >= WORK_PER_ITERATION:
                self._work = 0
                yield

    def _start(self, frame: RequestFrame) -> None:
        request = self._open[frame.id] = StreamRequest(self._channel, frame, self._requests.now())
        self._app.request_started()
        try:
            self._check_in_flight(frame)
            dispatched = self._submit_directly(request, frame)
            if dispatched == "needs-handler":
                self._work += HANDLER_WORK
                request.task = self._loop.create_task(self._run_handler(request, frame))
            elif dispatched == "overloaded":
                self._on_outcome(request, too_many())
        except Exception as error:  # noqa: BLE001  # even a bug gets a response
            self._respond(request, partial(request.error_response, error))

    def _check_in_flight(self, frame: RequestFrame) -> None:
        if len(self._open) > MAX_IN_FLIGHT:
            limit = 2 * MAX_IN_FLIGHT if is_vital(frame.method, frame.target) else MAX_IN_FLIGHT
            if len(self._open) > limit:
                detail = f"{limit} requests are in flight on this connection; wait for a response"
                raise LimitReached(detail, field="in_flight", limit=limit)

    def _submit_directly(self, request: StreamRequest, frame: RequestFrame) -> Dispatched:
        """Submit the request if it is a small lock write or keepalive without headers."""
        target = frame.target
        if frame.method != "POST" or frame.headers or len(frame.body) > PACED_BODY:
            return "needs-handler"
        if target.startswith(_LOCKS):
            name, _, action = target[len(_LOCKS) :].partition("/")
            operation = locks.OPERATIONS.get(action)
            if operation is not None and name:
                request.operation, request.handler = operation, operation.handler
                return request.submit_lock_write(name, cast(bytes, frame.body), self._authorization)
        elif target.startswith(_SESSIONS) and target.endswith(_KEEPALIVE) and not frame.body:
            session = target[len(_SESSIONS) : -len(_KEEPALIVE)]
            if sessions.is_id(session):
                request.handler = sessions.keep_alive
                return request.submit_keepalive(int(session), self._authorization)
        return "needs-handler"

    async def _run_handler(self, request: StreamRequest, frame: RequestFrame) -> None:
        http = cast(BaseRequest, _HttpAdapter(frame, self._authorization, self._transport))
        ordinary = Request.of(http, frame.method, frame.target)
        ordinary.drain, has_client_id = self.drain, bool(ordinary.id)
        response = await self._app.handle(ordinary)
        if has_client_id:
            response.headers += self._app.request_log.header(ordinary)
        if response.messages is not None:
            response = await self._forward(request, response.messages)
        if response.file is not None:
            response.file.close()
            error = Malformed("a stream cannot carry a file; download it over HTTP", field="target")
            response = request.error_response(error)
        await encode_ahead(response, self._app.context.pacer, msgpack=True)
        request.wait = response.wait
        self._respond(request, lambda: response)

    async def _forward(self, request: StreamRequest, messages: streaming.Messages) -> Response:
        """Forward the messages of a watch, and return the error response that ends it."""
        try:
            while True:
                for kind, event_id, value in await messages.next():
                    event = {"event": kind, "id": event_id, "data": value}
                    self._rows.append((request.frame.id, MORE, self._app.revision(), event))
                self._flush()
                await self.drain()
        except RaftcoordError as error:
            return request.error_response(error)
        finally:
            messages.close()

    def _cancel(self, request_id: int) -> None:
        request = self._open.get(request_id)
        if request is not None and not request.cancelled:
            request.cancel()
            self._ready[request] = lambda: Response(None, status=CANCELLED)
            self._schedule_flush()

    def close(self) -> None:
        """Cancel all open requests, including those with an unwritten response."""
        self._ready.clear()  # a flush may still be scheduled
        for request in list(self._open.values()):
            request.cancel()
            self._finish(request)

    def _finish(self, request: StreamRequest) -> None:
        # Break the reference cycles, to spare the garbage collector.
        request.wait = request.task = request.submission = request.group = None
        del self._open[request.frame.id]
        self._app.request_finished()

    # Responses.

    def _on_outcome(self, request: StreamRequest, outcome: CommandOutcome) -> None:
        self._respond(request, partial(request.build_response, outcome))

    def _on_group(self, group: list[Any], outcome: CommandOutcome | GroupResult) -> None:
        self._groups.append((group, outcome))
        self._schedule_flush()

    def _respond(self, request: StreamRequest, build: Callable[[], Response]) -> None:
        """Schedule a response, to be built and written after the current consensus turn."""
        if not request.cancelled:
            self._ready[request] = build
            self._schedule_flush()

    def _schedule_flush(self) -> None:
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._app.context.gateway.after_turn(self._flush)

    def _flush(self) -> None:
        succeeded = self._process_groups()
        self._flush_scheduled = False
        if self._transport.is_closing():
            return  # `close` cancels the open requests
        ready, self._ready = self._ready, {}
        rows, self._rows = self._rows, []
        for request, build in ready.items():
            response = build()
            if request.task is None:  # otherwise `HttpApp.handle` has recorded it
                self._requests.answered(request.handler, response, request)
            rows.append(self._row(request.frame.id, response))
        if rows:
            self._write_rows(rows)
        for request in (*succeeded, *ready):
            self._finish(request)

    def _process_groups(self) -> list[StreamRequest]:
        """Add rows for the grouped commands that succeeded in time, and return their requests.

        The others get an individual response, or are undone if their client no longer waits.
        """
        groups, self._groups = self._groups, []
        closing, now, slow = self._transport.is_closing(), self._requests.now(), self._requests.slow
        succeeded = []
        for group, outcome in groups:
            for number, request in enumerate(group):
                operation, took = request.operation, now - request.began
                if closing or request.cancelled:
                    request.release_grant(_outcome_at(outcome, number))
                    continue
                if isinstance(outcome, GroupResult) and took <= slow:
                    reply = outcome.replies[number]
                    if type(reply) is operation.reply:
                        with suppress(Exception):  # `build_response` hits the bug and reports it
                            revision, value = outcome.first + number, operation.render(reply)
                            self._rows.append((request.frame.id, 200, revision, value))
                            self._requests.timings[operation.handler, 200].add(took)
                            succeeded.append(request)
                            continue
                self._on_outcome(request, _outcome_at(outcome, number))
        return succeeded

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
                request = self._open[rows[0][0]]
                rows = [self._row(request.frame.id, request.error_response(error))]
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
        self._loop.call_later(streaming.LINGER, self._transport.abort)


def _outcome_at(outcome: CommandOutcome | GroupResult, number: int) -> CommandOutcome:
    """Return the outcome of one command of a group."""
    return outcome.one(number) if isinstance(outcome, GroupResult) else outcome


def _frame_header(size: int) -> bytes:
    """Return the header of an unfragmented binary frame from a server (RFC 6455 §5.2)."""
    if size < 126:
        return bytes((0x82, size))
    if size < 1 << 16:
        return b"\x82\x7e" + size.to_bytes(2)
    return b"\x82\x7f" + size.to_bytes(8)


class StreamSocket(WebSocketResponse):
    """The response that upgrades a connection to a stream."""

    def __init__(self, app: HttpApp) -> None:
        super().__init__(heartbeat=HEARTBEAT, max_msg_size=MAX_FRAME, compress=False)
        # The default Server header reveals the versions of aiohttp and Python.
        self.headers.update({"Date": date(), "Server": "raftcoord"})
        self._app = app

    async def prepare(self, request: BaseRequest) -> AbstractStreamWriter:
        """Complete the handshake, then serve the client until the connection closes."""
        writer = await super().prepare(request)
        # aiohttp checked for the upgrade before this call and considers it declined. It would then
        # close the connection as soon as more than 128 KiB wait to be read.
        request.protocol._upgraded = True
        transport = request.transport
        if transport is None:
            return writer
        stream = Stream(self._app, transport, request.headers.get(HEADER))
        try:
            frames = 0
            while (message := await self.receive()).type is WSMsgType.BINARY:
                for _ in stream.receive(message.data):
                    await asyncio.sleep(0)
                    await stream.drain()
                await stream.drain()
                frames += 1
                if not frames % FRAMES_PER_ITERATION:  # receiving a buffered frame never yields
                    await asyncio.sleep(0)
        except RaftcoordError as error:
            stream.close()
            asyncio.get_running_loop().call_later(streaming.LINGER, transport.abort)
            reason = f"{error.slug}: {error.detail}".encode()[:120].decode(errors="ignore")
            await self.close(code=WSCloseCode.POLICY_VIOLATION, message=reason.encode())
        finally:
            stream.close()
        return writer
