"""Fast path for lock acquire, release, refresh and read: skips aiohttp's per-request objects.

The responses are identical to those of `routes.locks`. The writes of one event loop iteration are
submitted together and their responses written in one pass; the reads share one read barrier.

A request that is not plain (see `heads`) goes to aiohttp unchanged. A connection switches between
the two only at request boundaries. It has one request in progress at a time, and buffers a bounded
amount of further input.
"""

import asyncio
import logging
import re
from typing import Any

from aiohttp.web import RequestHandler, Server

from raftcoord.commands.access import NOBODY
from raftcoord.errors import RaftcoordError
from raftcoord.server.api.client_certificates import peer_certificate
from raftcoord.server.api.encoded import to_json
from raftcoord.server.api.problems import problem
from raftcoord.server.api.response import (
    JSON,
    PROBLEM,
    VARY,
    Response,
    ResponseTemplate,
    serialize_json,
)
from raftcoord.server.api.router import Handler
from raftcoord.server.gateway.outcomes import CommandOutcome, GroupResult, too_many
from raftcoord.server.http.connection import Connection, peer_address
from raftcoord.server.http.dispatch import Channel, DirectRequest, HttpApp, parse_lock_name
from raftcoord.server.http.heads import END, BoundaryTracker, HeadReader
from raftcoord.server.routes import locks

_log = logging.getLogger("raftcoord.hot")

BODY_WAIT = 0.1
"""Seconds to wait for a body sent after its head, as by http.client, before aiohttp takes over."""
MAX_BUFFERED_BYTES = 16_384
MAX_BUFFERED_CHUNKS = 64
"""Input that is buffered while a request is in progress. Beyond either limit, reading pauses."""

_OPERATIONS = {action.encode(): operation for action, operation in locks.OPERATIONS.items()}
_WRITE_LINE = re.compile(
    rb"POST /v1/locks/([\w.~%:@+,;=!$&'()*-]{1,768})/(acquire|release|refresh) HTTP/1\.1\r\n"
)
_READ_LINE = re.compile(rb"GET /v1/locks/([\w-][\w.~-]{0,255}) HTTP/1\.1\r\n")
_AIOHTTP_INTERNALS = (
    *("_close", "_force_close", "_paused", "_request_count", "_waiter"),
    *("_keepalive_timeout", "_next_keepalive_close_time", "_process_keepalive"),
)


def is_supported() -> bool:
    """Return whether the installed aiohttp has the internals that the fast path uses."""
    missing = [name for name in _AIOHTTP_INTERNALS if not hasattr(RequestHandler, name)]
    if missing:
        _log.warning("the fast path is disabled because aiohttp has no %s", ", ".join(missing))
    return not missing


class LockWrite(DirectRequest):
    """An acquire, release or refresh. A connection reuses one object for all its writes."""

    __slots__ = ("connection", "outcome", "request_line")

    def __init__(self, channel: Channel, connection: "FastConnection") -> None:
        super().__init__(channel, 0.0)
        self.connection = connection

    def reset(self, line: re.Match[bytes], now: float) -> None:
        """Prepare the object for the connection's next request."""
        self.request_line = line
        self.operation = _OPERATIONS[line[2]]
        self.began = now
        self.id = ""
        self.caller = NOBODY
        self.outcome: CommandOutcome | None = None

    def line(self) -> tuple[str, str]:
        method, target, _ = self.request_line[0].decode().split(" ")
        return method, target

    def finish(self, *, delivered: bool) -> None:
        """Clean up, and undo an acquire if its response was not delivered.

        A grouped acquire can be undone only once it has an outcome, so this is called again then.
        """
        if not delivered:
            self.abandon_wait()
            if self.group is not None and self.outcome is not None:
                self.release_grant(self.outcome)
        if delivered or self.outcome is not None:
            self.group = None  # break the reference cycle, to spare the garbage collector
        self.wait = self.submission = None


class LockRead:
    """A `GET /v1/locks/{name}` and its raw bytes. Implements `PendingRequest`."""

    __slots__ = ("began", "connection", "data", "id", "name")

    submission = wait = None
    waited = 0.0

    def __init__(self, connection: "FastConnection", name: str, data: bytes, now: float) -> None:
        self.connection = connection
        self.name = name
        self.data = data
        self.began = now
        self.id = ""

    def line(self) -> tuple[str, str]:
        """Return the method and target."""
        return "GET", f"/v1/locks/{self.name}"


FastRequest = LockWrite | LockRead


class FastPath:
    """The state that all connections share, and the batched writing of their responses.

    Attributes:
        handled: number of requests that took the fast path.
    """

    def __init__(self, app: HttpApp) -> None:
        self.app = app
        self.requests = app.context.requests
        self.gateway = app.context.gateway
        self.heads = HeadReader(app.origins.is_known_host)
        self.handled = 0
        # Bound once, because the gateway groups requests by the identity of their callback.
        self.on_group = self._respond_after_turn
        self.on_barrier = self._evaluate_reads
        self._loop = asyncio.get_running_loop()
        self._outcomes: list[tuple[list[LockWrite], CommandOutcome | GroupResult]] = []
        self._rejected: list[tuple[LockWrite, bytes]] = []
        self._success = ResponseTemplate(200, JSON, self.gateway.submissions.header)
        self._overload = overload = problem(too_many())
        self._rejection = ResponseTemplate(overload.status, PROBLEM, overload.headers + b"%b")

    def serialize(self, handler: Handler, request: FastRequest, response: Response) -> bytes:
        """Record a response in the metrics and return its bytes."""
        self.requests.answered(handler, response, request)
        response.headers += self.app.request_log.header(request)
        if handler is locks.get_lock and not response.problem:
            response.headers += VARY
        return serialize_json(response, response.revision or self.app.revision())

    # Rejections.

    def serialize_overload(self, request: LockWrite) -> bytes:
        """Do what `serialize` does for an overload error, from a prepared problem and template."""
        # Recording the response also puts this request's id into the shared problem.
        self.requests.answered(locks.acquire, self._overload, request)
        body, id_header = to_json(self._overload.value), self.app.request_log.header(request)
        return self._rejection.current() % (len(body), self.app.revision(), id_header, body)

    def reject(self, request: LockWrite, data: bytes) -> None:
        """Write an error response in the next iteration of the event loop.

        libuv polls again, up to 48 times, while 1,024 or more sockets are readable. If errors were
        written at once, that many retrying clients would starve the timers, and with them the
        leader's heartbeats.
        """
        if not self._rejected:
            self._loop.call_soon(self._write_rejections)
        self._rejected.append((request, data))

    def _write_rejections(self) -> None:
        rejected, self._rejected = self._rejected, []
        for request, data in rejected:
            if request.connection.waits_for(request):
                request.connection.write_response(request, data)

    # Writes.

    def on_outcome(self, request: LockWrite, outcome: CommandOutcome) -> None:
        """Schedule the response to a command that was submitted individually."""
        self._respond_after_turn([request], outcome)

    def _respond_after_turn(self, group: list[Any], outcome: CommandOutcome | GroupResult) -> None:
        """Schedule responses for the end of the current consensus turn.

        Messages to other members then leave first (9 % more cycles/s at 64 connections), and a bug
        in a response cannot affect consensus.
        """
        if not self._outcomes:
            self.gateway.after_turn(self._respond_to_writes)
        self._outcomes.append((group, outcome))

    def _respond_to_writes(self) -> None:
        outcomes, self._outcomes = self._outcomes, []
        for group, outcome in outcomes:
            if isinstance(outcome, GroupResult):
                self._respond_to_group(group, outcome)
            else:
                for request in group:
                    request.connection.respond(request, outcome)

    def _respond_to_group(self, group: list[LockWrite], result: GroupResult) -> None:
        # All responses are built before the first is written: a system call between two of them
        # would push this code out of the processor's caches.
        now, slow, timings = self.requests.now(), self.requests.slow, self.requests.timings
        template, revision = self._success.current(), result.first
        responses = []
        for number, (request, reply) in enumerate(zip(group, result.replies, strict=True)):
            operation, connection, took = request.operation, request.connection, now - request.began
            if type(reply) is operation.reply and took <= slow and connection.waits_for(request):
                try:
                    body = to_json(operation.render(reply))
                except Exception:  # noqa: BLE001  # `respond` hits the same bug and reports it
                    connection.respond(request, result.one(number))
                    continue
                timings[operation.handler, 200].add(took)
                data = template % (len(body), revision + number, request.seq, body)
                responses.append((request, data))
            else:
                connection.respond(request, result.one(number))
        time = self._loop.time()
        for request, data in responses:
            request.connection.write_success(request, data, time)

    # Reads.

    def _evaluate_reads(self, reads: list[LockRead], outcome: int | RaftcoordError | None) -> None:
        """Read the state as soon as the barrier confirms it, and respond after the turn."""
        context = self.app.context
        responses: list[tuple[LockRead, Response | None]] = []
        for read in reads:
            response = None  # leaves the request to aiohttp
            if isinstance(outcome, RaftcoordError):
                response = self.app.error_response(outcome, *read.line())
            elif outcome is not None and not context.machine.access.begun:
                try:
                    view = locks.short_view(context, read.name)
                    response = None if view is None else Response(view, outcome)
                except Exception:  # noqa: BLE001  # the handler hits the same bug and reports it
                    response = None
            responses.append((read, response))
        self.gateway.after_turn(lambda: self._respond_to_reads(responses))

    def _respond_to_reads(self, responses: list[tuple[LockRead, Response | None]]) -> None:
        for read, response in responses:
            if not read.connection.waits_for(read):
                continue  # `connection_lost` finishes the request
            if response is None:
                read.connection.fall_back(read)
            else:
                read.connection.write_response(read, self.serialize(locks.get_lock, read, response))


class FastConnection(Connection):
    """A connection that serves plain lock requests itself and passes all others to aiohttp."""

    __slots__ = (
        "_body_timer",
        "_boundaries",
        "_buffer_full",
        "_buffered",
        "_fast_path",
        "_incomplete",
        "_lock_write",
        "_pending",
    )

    def __init__(self, server: Server, fast_path: FastPath) -> None:
        super().__init__(server, fast_path.app)
        self._fast_path = fast_path
        self._boundaries = BoundaryTracker(fast_path.heads)
        self._pending: FastRequest | None = None
        self._incomplete: list[bytes] = []  # a plain request with a partial body
        self._body_timer: asyncio.TimerHandle | None = None
        self._buffered: list[bytes] = []  # input that arrived while a request was pending
        self._buffer_full = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        channel = Channel(
            self._app,
            peer_address(transport),
            peer_certificate(transport),
            msgpack=False,
            on_outcome=self._fast_path.on_outcome,
            on_group=self._fast_path.on_group,
        )
        self._lock_write = LockWrite(channel, self)
        super().connection_made(transport)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._pop_incomplete()
        if self._pending is not None:
            self._finish(self._pending, delivered=False)
        super().connection_lost(exc)

    def _process_keepalive(self) -> None:
        """Keep aiohttp from closing the connection as idle while a request is pending here."""
        if self._pending is not None:
            self._next_keepalive_close_time = self._loop.time() + self.keepalive_timeout
        super()._process_keepalive()

    # Input.

    def data_received(self, data: bytes) -> None:
        if not data:  # aiohttp calls this with no data to resume its parser
            super().data_received(data)
        elif self._pending is not None:
            self._buffer(data)
        elif not self._incomplete:
            if not self._try_write(data) and not self._try_read(data):
                self._pass_to_aiohttp(data)
        else:
            self._incomplete.append(data)
            if not self._try_write(b"".join(self._incomplete)):
                self._flush_incomplete()

    def _try_write(self, data: bytes) -> bool:
        """Start a lock write if `data` is one plain request, possibly with an incomplete body."""
        line = _WRITE_LINE.match(data)
        if line is None or not self._is_idle():
            return False
        fast_path, request, start = self._fast_path, self._lock_write, line.end()
        end = data.find(END, start - 2) + 4
        if end < 4:
            return False
        head = fast_path.heads.read(data[start:end])
        missing = end + head.length - len(data)
        if not head.plain or missing < 0:
            return False
        if missing:
            return self._wait_for_body(line, data)
        request.reset(line, fast_path.requests.now())
        try:
            dispatched = request.submit_lock_write(line[1].decode(), data[end:], head.authorization)
        except Exception as error:  # noqa: BLE001  # even a bug gets a response
            handler, response = request.operation.handler, request.error_response(error)
            fast_path.reject(request, fast_path.serialize(handler, request, response))
        else:
            if dispatched == "needs-handler":
                return False
            if dispatched == "overloaded":
                fast_path.reject(request, fast_path.serialize_overload(request))
        if self._incomplete:
            self._pop_incomplete()
        self._start(request)  # not too late: every response is written by a later callback
        return True

    def _try_read(self, data: bytes) -> bool:
        """Start a lock read if `data` is one plain request that needs no per-caller processing."""
        line = _READ_LINE.match(data)
        if line is None or data.find(END) != len(data) - len(END):
            return False
        fast_path, context = self._fast_path, self._app.context
        head = fast_path.heads.read(data[line.end() :])
        certificate = self._lock_write.channel.certificate
        if not head.plain or head.length or head.has_content_type or head.authorization is not None:
            return False
        if context.quotas or context.audit or context.traces or certificate is not None:
            return False
        if context.machine.access.begun or not context.gateway.is_open or not self._is_idle():
            return False
        read = LockRead(self, line[1].decode(), data, fast_path.requests.now())
        try:
            context.gateway.reads.join(read, fast_path.on_barrier)
        except RaftcoordError:
            return False  # the handler reports the error
        self._start(read)
        return True

    def _is_idle(self) -> bool:
        """Return whether aiohttp holds no part of a request, and the client reads its responses."""
        return (
            self._awaits_request()
            and self._boundaries.at_boundary
            and self._boundaries.request_count == self._request_count
            and not self._paused
        )

    def _start(self, request: FastRequest) -> None:
        self._pending = request
        self._fast_path.handled += 1
        self._app.request_started()

    def _pass_to_aiohttp(self, data: bytes) -> None:
        self._boundaries.feed(data)
        super().data_received(data)

    def _wait_for_body(self, line: re.Match[bytes], data: bytes) -> bool:
        try:
            parse_lock_name(line[1].decode())
        except RaftcoordError:
            return False  # the handler rejects it without waiting for the body
        if self._body_timer is None:
            self._incomplete.append(data)
            self._body_timer = self._loop.call_later(BODY_WAIT, self._flush_incomplete)
        return True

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
        while self._buffered and self._pending is None:
            data = self._buffered.pop(0)
            if self._buffer_full and not self._buffered and self.transport is not None:
                self._buffer_full = False
                self.transport.resume_reading()
            self.data_received(data)

    # Output.

    def waits_for(self, request: FastRequest) -> bool:
        """Return whether the client still waits for the response to this request."""
        transport = self.transport
        return self._pending is request and transport is not None and not transport.is_closing()

    def respond(self, request: LockWrite, outcome: CommandOutcome) -> None:
        """Build and write the response for an outcome."""
        request.outcome = outcome
        if self._pending is request:
            handler, response = request.operation.handler, request.build_response(outcome)
            try:
                data = self._fast_path.serialize(handler, request, response)
            except Exception as error:  # noqa: BLE001  # even a bug gets a response
                data = self._fast_path.serialize(handler, request, request.error_response(error))
            self.write_response(request, data)
        else:  # the client disconnected
            request.finish(delivered=False)

    def write_response(self, request: FastRequest, data: bytes) -> None:
        """Write a response, then process the buffered input."""
        transport = self.transport
        if transport is None or transport.is_closing():
            self._finish(request, delivered=False)
            return
        self._finish(request, delivered=True)
        transport.write(data)
        self._next_keepalive_close_time = self._loop.time() + self._keepalive_timeout
        if self._close:
            self._buffered.clear()
            transport.close()
        elif self._buffered:
            self._process_buffered()

    def write_success(self, request: LockWrite, data: bytes, time: float) -> None:
        """Do what `write_response` does in fewer calls, for a grouped command that it `waits_for`.

        Args:
            time: the event loop's current time.
        """
        if self._close or self._buffered or self.transport is None:
            self.write_response(request, data)
            return
        self._pending = request.group = None
        self._next_keepalive_close_time = time + self._keepalive_timeout
        self.transport.write(data)
        self._app.request_finished()

    def fall_back(self, read: LockRead) -> None:
        """Pass a pending read to aiohttp."""
        self._finish(read, delivered=True)
        if self._close and self.transport is not None:  # the node is stopping
            self.transport.close()
            return
        self._pass_to_aiohttp(read.data)
        self._process_buffered()

    def _finish(self, request: FastRequest, *, delivered: bool) -> None:
        self._pending = None
        if not delivered:
            self._buffered.clear()
        if isinstance(request, LockWrite):
            request.finish(delivered=delivered)
        self._app.request_finished()
