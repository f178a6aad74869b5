"""One HTTP connection: aiohttp's protocol object, with the rules that a Raft node needs beyond it.

Clients share the event loop with Raft's heartbeats, and some of their requests acquire locks.
aiohttp's own connection falls short of that in four ways:

1. It parses input as soon as that arrives. The loop reads all sockets before it runs its timers, so
   thousands of requests at once would delay the heartbeats until an election. Here each turn of the
   loop parses a limited number of reads, and cleans up a limited number of lost connections.
2. It takes the end of the input for a disconnect. But the client may only have closed its sending
   side, and the node cannot tell which (RFC 9112 §9.6). Responding to every such request would fail
   too, because a dead client would keep its lock or its place in a queue. So complete requests get
   their responses unless they have called `Request.end_with_input`. One that would have to wait in
   the start queue is rejected.
3. It limits only idle time, so a client that never completes a head occupies a connection for
   `KEEP_ALIVE`. Here that client gets status 408 after `HEAD_TIMEOUT`.
4. It speaks no HTTP/2, which gRPC clients send to the same port.

A connection has a protocol, which changes only from undecided to HTTP/1.1 or HTTP/2, and from
HTTP/1.1 to a stream:

- *undecided* (`_first_bytes` is not None): the input so far may be the start of HTTP/2's preface.
- *HTTP/1.1*: the connection is *idle* while aiohttp waits for a head (`_awaits_request`). It *owes*
  a response from a request's last byte until that response is written (`_owes_response`).
- *stream* (`carries_stream`): the input is WebSocket frames, so no head is timed.
- *HTTP/2* (`_http2`): another protocol object gets the input. This one still counts in the limits.

Independently of that, its input is in one of these states:

- *open*: each read is parsed at once if the turn admits it.
- *deferred* (`_deferred`): a read waits in `Shared.inputs`. Later reads are appended to it, which
  keeps their order. Above `MAX_DEFERRED` bytes, all of them are parsed at once.
- *ended* (`_input_ended`): the connection stays open only while it owes a response. With TLS it
  closes at once, because asyncio cannot keep such a connection half open.
- *lost*: deferred input is dropped. The request in progress is cancelled, and the connection leaves
  the limits, only when `Shared.closes` runs `_clean_up`.

This depends on aiohttp's private state, which `binding` names, and on a call of `begin` before each
request is handled. The subclass in `reading` serves simple requests without aiohttp, so aiohttp's
counts omit those: only `_request` shows that one of them is in progress.
"""

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

from aiohttp import StreamReader
from aiohttp.web import BaseRequest, Server, StreamResponse
from multidict import CIMultiDict

from raftcoord.errors import Malformed, RaftcoordError
from raftcoord.server.addresses import peer_address
from raftcoord.server.connections.binding import Handler
from raftcoord.server.connections.dispatch import HttpApp
from raftcoord.server.connections.http2 import PREFACE_START, Handover, Http2Protocol
from raftcoord.server.flow.shared_limit import SharedLimit
from raftcoord.server.flow.turn_queue import TurnQueue
from raftcoord.server.handling.problems import problem
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import CLOSE, Response, SerializedResponse, serialize
from raftcoord.shared import system

_log = logging.getLogger("raftcoord.door")

KEEP_ALIVE = 600.0
"""Seconds that an idle connection stays open."""
UNREAD_BODY_LINGER = 2.0
"""Seconds to read and discard the rest of a body, so that the client can read the response."""
HEAD_TIMEOUT = 10.0
"""Seconds from the first byte of a request to the end of its head. This keeps a client that sends
one byte at a time from occupying a connection for long."""
MAX_DEFERRED = 16 << 10
"""Bytes of waiting input above which more input is parsed at once, so that flow control applies."""
ENDED_INPUT_WEIGHT = 4
"""Reads that a client's last input counts as, because closing its connection follows."""
_QUOTATION = re.compile(r"""[\s:(]*(?:\n|(?:bytearray\(|\b)b['"]|(?<!\w)['"]).*""", re.DOTALL)
"""The end of a parser's message that quotes the input, which may be an Authorization line."""


class Shared(NamedTuple):
    """The parts of a server that its connections share.

    Attributes:
        places: counts the regular connections per identity.
        inputs: paces the parsing of input.
        closes: paces the clean-up of lost connections.
        handle: checks and handles a request, after a switch to HTTP/2.
    """

    server: Server
    app: HttpApp
    places: SharedLimit
    inputs: TurnQueue
    closes: TurnQueue
    handle: Callable[["Connection", Request], Awaitable[Response]]


class Connection(Handler):
    """aiohttp's connection, with a timeout for request heads and with errors as problems.

    Attributes:
        address: the client's IP address; empty if unknown.
        carries_stream: whether its input consists of WebSocket frames; see `begin_stream`.
        heard_at: event-loop time of the stream's last input.
        identity: that of its first authenticated request; empty until then.
        is_spare: whether it exceeds the connection limit; see `admission`.
        standby: its transport if it is an unused standby, or was closed as one; see `standbys`.
    """

    __slots__ = (
        "_app",
        "_deferred",
        "_finished_count",
        "_first_bytes",
        "_head_timer",
        "_http2",
        "_input_ended",
        "_inputs",
        "_last_body",
        "_request",
        "_shared",
        "address",
        "carries_stream",
        "heard_at",
        "identity",
        "is_spare",
        "standby",
    )

    def __init__(self, shared: Shared) -> None:
        super().__init__(
            shared.server,
            loop=asyncio.get_running_loop(),
            access_log=None,  # type: ignore[arg-type]
            keepalive_timeout=KEEP_ALIVE,
            lingering_time=UNREAD_BODY_LINGER,
            auto_decompress=False,
            tcp_keepalive=False,  # aiohttp would raise on macOS if the client has already left
        )
        self._shared = shared
        self._app, self._inputs = shared.app, shared.inputs
        self._deferred = b""  # input that waits in `inputs`
        self._first_bytes: bytes | None = b""  # None once they cannot be HTTP/2's preface
        self._http2: Http2Protocol | None = None
        self._head_timer: asyncio.TimerHandle | None = None
        self._request: Request | None = None  # the one in progress
        self._finished_count = 0  # of the requests that aiohttp has parsed
        self._last_body: StreamReader | None = None
        self._input_ended = False
        self.address = self.identity = ""
        self.carries_stream = False
        self.heard_at = 0.0
        self.is_spare = False
        self.standby: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.address = peer_address(transport)
        if (connection := transport.get_extra_info("socket")) is not None:
            system.keep_alive(connection, {})
        super().connection_made(transport)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._deferred = b""
        if self._head_timer is not None:
            self._head_timer.cancel()
        self._app.context.starts.heard_from(self.transport)
        self._shared.closes.run(partial(self._clean_up, exc))

    def _clean_up(self, exc: BaseException | None) -> None:
        self._request = self._last_body = self._http2 = None
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        # aiohttp calls this with no data to resume its parser.
        if data and self._deferred:
            self._deferred += data
            if len(self._deferred) > MAX_DEFERRED:
                self._process_deferred()
        elif not data or self._inputs.admit():
            self._process(data)
        else:
            self._deferred = data
            # Keepalives must not wait behind retries, so neither must the stream that carries both.
            is_retry = self._app.context.starts.heard_from(self.transport) and not self.is_upgraded
            self._inputs.defer(self._process_deferred, last=is_retry)

    def _process_deferred(self) -> None:
        data, self._deferred = self._deferred, b""
        if data:
            self._process(data)

    def _process(self, data: bytes) -> None:
        if self.carries_stream:
            if data:
                self.heard_at = self.loop.time()
            super().data_received(data)
            return
        if self._first_bytes is not None:
            first = self._first_bytes + data
            if first.startswith(PREFACE_START):
                self._switch_to_http2(first)
                return
            self._first_bytes = first if PREFACE_START.startswith(first) else None
        super().data_received(data)
        if self.parsed_requests:
            self._last_body = self.parsed_requests[-1][1]
        # If aiohttp still waits for a request, the data was only part of a head.
        if data and self._head_timer is None and self._awaits_request():
            self._head_timer = self.loop.call_later(
                HEAD_TIMEOUT, self._on_head_timeout, self.parsed_count
            )

    def begin_stream(self) -> None:
        """Record that the WebSocket handshake is complete, so that no request head can follow."""
        # aiohttp checked for the upgrade before the handshake and considers it declined. It would
        # then close the connection as soon as more than 128 KiB wait to be read.
        self.is_upgraded = True
        self.carries_stream = True
        self.heard_at = self.loop.time()

    def _switch_to_http2(self, received: bytes) -> None:
        """Give the transport another protocol. This object keeps its place in the limits."""
        if self.transport is None or self.is_closing:
            return
        self.keep_alive(False)  # cancels aiohttp's idle timer
        if self._head_timer is not None:
            self._head_timer.cancel()
        handle = partial(self._shared.handle, self)
        handover = Handover(self.transport, handle, lambda: self.is_spare, self.connection_lost)
        self._http2 = self._app.http2(handover)
        self.transport.set_protocol(self._http2)
        self._http2.data_received(received)

    def close(self) -> None:
        """Close the connection once its requests have their responses.

        aiohttp would leave it open and discard its input, so that the client's next request would
        wait for the node's exit. A WebSocket goes on until `shutdown`, and rejects new requests.
        """
        if self.is_upgraded:
            return
        is_idle = self._request is None and self._awaits_request()
        super().close()
        if self._http2 is not None:
            self._http2.stop()
        elif is_idle and self.transport is not None:
            self.transport.close()

    async def shutdown(self, timeout: float | None = 15.0) -> None:
        """Close the connection, without waiting for the client of a WebSocket to leave."""
        if self.is_upgraded:
            self.force_close()
        await super().shutdown(timeout)

    def eof_received(self) -> bool:  # type: ignore[override]
        """Return whether the connection stays open for responses."""
        if self._deferred and self._request is None and self._can_stay_half_open():
            # The client has probably given up. Thousands may do so in one turn, so parsing their
            # requests now would delay keepalives and heartbeats. Clients that still wait go first.
            self._inputs.discard(self._process_deferred)
            self._inputs.defer(self._end_deferred_input, ENDED_INPUT_WEIGHT, last=True)
            return True
        return self._end_input()

    def _end_deferred_input(self) -> None:
        if not self._end_input() and self.transport is not None:
            self.transport.close()

    def _end_input(self) -> bool:
        """Parse the remaining input. Return whether the connection stays open for responses."""
        self._process_deferred()
        self._input_ended = True
        if self._request is not None:
            self._request.input_ended = True
            if self._request.ends_with_input:
                return False
        return self._can_stay_half_open() and self._owes_response()

    def _can_stay_half_open(self) -> bool:
        return self.transport is not None and not self.transport.get_extra_info("sslcontext")

    def begin(self, request: Request) -> None:
        """Record the request that is now in progress."""
        self._request, self._first_bytes = request, None
        request.input_ended = self._input_ended
        if not self.identity and self._app.context.gateway.machine.access.begun:
            self._identify(request)

    def _identify(self, request: Request) -> None:
        # After `_clean_up`, the place has been released already.
        if self.transport is not None and (identity := self._app.identity_of(request)):
            self.identity = identity
            if not self.is_spare:
                self._shared.places.assign(identity)

    async def finish_response(
        self, request: BaseRequest, resp: StreamResponse, start_time: float | None
    ) -> tuple[StreamResponse, bool]:
        """Write a response, and close the connection if no further request can follow."""
        result = await super().finish_response(request, resp, start_time)
        self._request = None
        self._finished_count += 1
        if self._input_ended and not self._owes_response():
            self.close()
        return result

    def _owes_response(self) -> bool:
        """Return whether a request awaits its response, and no body is incomplete."""
        if self._last_body is not None and not self._last_body.is_eof():
            return False
        return self._request is not None or self._finished_count < self.parsed_count

    def _awaits_request(self) -> bool:
        """Return whether aiohttp has responded to every request and waits for the next one."""
        if self.request_waiter is not None:
            return not self.request_waiter.done()
        # The first bytes can arrive before aiohttp's task has started.
        return not (self.parsed_count or self.is_closing or self.is_force_closed)

    def _on_head_timeout(self, count: int) -> None:
        self._head_timer = None
        if self.parsed_count == count and self._awaits_request() and self.transport is not None:
            detail = f"the request headers did not arrive within {HEAD_TIMEOUT:g} s"
            error = Malformed(detail, field="request", allowed="complete headers")
            self.transport.write(self.closing_response(error, 408))
            self.force_close()

    def closing_response(self, error: RaftcoordError, status: int, method: str = "") -> bytes:
        """Serialize an error that precedes any request and ends the connection."""
        response = problem(error, status=status)
        response.status = status
        return serialize(response, method, CIMultiDict(), self._app.revision(), CLOSE)[0]

    def handle_error(
        self,
        request: BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> StreamResponse:
        """Respond to an error outside the application, such as a request that cannot be parsed."""
        if request.writer.output_size > 0:
            raise ConnectionError("a response is already partly written")
        if status >= 500:
            _log.error("a connection failed", exc_info=exc)
        reason = _QUOTATION.sub("", (message or "")[:300])
        detail = f"cannot parse the HTTP request: {reason}"
        error = Malformed(detail, field="request", allowed="HTTP/1.1")
        return SerializedResponse(self.closing_response(error, status, request.method), False)


class FallbackConnection(Connection):
    """A connection for an untested aiohttp, whose idle timer may only start after a response."""

    __slots__ = ("_unused_timer",)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._unused_timer = self.loop.call_later(KEEP_ALIVE, self._close_if_unused)
        super().connection_made(transport)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._unused_timer.cancel()
        super().connection_lost(exc)

    def _close_if_unused(self) -> None:
        if not self.parsed_count and self._http2 is None:
            self.force_close()
