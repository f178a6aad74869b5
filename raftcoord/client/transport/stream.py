"""The node connection interface, and its implementation as a multiplexed WebSocket.

Each frame is a MessagePack array of requests or responses; see docs/reference/api.md, "The stream".
All requests from one iteration of the event loop are sent together.
"""

from __future__ import annotations

import asyncio
import math
import ssl
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

import msgspec

from raftcoord import __version__
from raftcoord.errors import BodyTooLarge, RaftcoordError

if TYPE_CHECKING:
    import aiohttp

    from raftcoord.client.transport.credentials import Credential

CONNECT_TIMEOUT = 3.0
"""Seconds allowed for connecting to one node, before the client tries another."""
HEARTBEAT = 4.0
"""Seconds between pings. The connection is closed if a pong takes more than half as long."""
MAX_IN_FLIGHT = 1_000
"""Concurrent requests per connection; a node accepts 1,024."""
MAX_FRAME = (1 << 20) - 16
PARTIAL = 100
NOTICE = 0
"""The id of a node's message that it is stopping."""
SLICE = 32
"""Responses dispatched per loop iteration. Their callers can then send their next requests early,
and the node works on those while this process handles the remaining responses.
"""
TICK = 1.0
"""Most seconds between checks for timed-out requests, which share one timer."""
HEADERS = {"User-Agent": f"raftcoord/{__version__}", "Accept-Encoding": "identity"}
"""Fixed, because the defaults vary with the Python version and the available codecs."""
CLOSED = "the client closed the connection"
STATUS = "/v1/status"
STREAM = "/v1/stream"

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder().decode


class Response(NamedTuple):
    """A node's response. `value` is the decoded body."""

    status: int
    revision: int
    value: Any


OnPartial = Callable[[Response], None]


class NoResponse(Exception):
    """Raised when a request gets no response from a node.

    Args:
        sent: whether the request may have reached the node.
        retry_after: seconds to wait before a retry; 0 if unknown.
    """

    def __init__(self, reason: str, *, sent: bool, retry_after: float = 0.0) -> None:
        super().__init__(reason)
        self.sent = sent
        self.retry_after = retry_after


class OtherCluster(NoResponse):
    """Raised when a node belongs to a different cluster than the client.

    Attributes:
        successor: name of that cluster if it may replace the client's; otherwise None.
    """

    def __init__(self, text: str, successor: str | None = None) -> None:
        super().__init__(text, sent=False)
        self.successor = successor


class NodeConnection(Protocol):
    """A connection to one node.

    Attributes:
        url: URL of the node.
        is_open: whether the connection accepts requests.
        is_fallback: whether a WebSocket failed without being declined, so it may work later.
        load: number of requests in flight.
        is_awaited: whether one of them is no watch.
    """

    url: str
    is_fallback: bool

    @property
    def is_open(self) -> bool: ...

    @property
    def load(self) -> int: ...

    @property
    def is_awaited(self) -> bool: ...

    async def request(
        self,
        method: str,
        target: str,
        body: Any = None,
        headers: dict[str, str] | None = None,
        *,
        wait: float = 0.0,
        on_partial: OnPartial | None = None,
    ) -> Response:
        """Send a request and return its response, even an error. Cancelling withdraws the request.

        Args:
            wait: seconds for which the node may hold the request.
            on_partial: called with each response of status 100, which another response follows.

        Raises NoResponse, BodyTooLarge, and TypeError if MessagePack cannot encode the body.
        """

    async def close(self, reason: str = CLOSED) -> None:
        """Close the connection. The requests in flight are withdrawn, and raise NoResponse."""


Outcome = Response | Exception
"""Response to a request, or the reason why there is none: NoResponse or TimeoutError."""
Done = Callable[[Outcome], None]


class SentRequest(NamedTuple):
    """A request sent with `Stream.send`, and its outcome."""

    connection: NodeConnection
    outcome: Outcome

    def response(self) -> Response:
        """Return the response, or raise the reason why there is none."""
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return self.outcome


class Socket(Protocol):
    """The part of aiohttp's WebSocket that a stream uses."""

    @property
    def close_code(self) -> int | None: ...

    async def send_bytes(self, data: bytes) -> None: ...

    async def receive(self) -> aiohttp.WSMessage: ...

    async def close(self) -> bool: ...


class _PendingRequest:
    """A request in flight.

    Args:
        done: called once with the outcome.
        on_partial: called with each response of status 100.
        until: event loop time at which the request fails with TimeoutError.
    """

    __slots__ = ("done", "on_partial", "sent", "until")

    def __init__(self, done: Done, on_partial: OnPartial | None, until: float) -> None:
        self.done = done
        self.on_partial = on_partial
        self.until = until
        self.sent = False


class Stream:
    """A `NodeConnection` over a WebSocket.

    Args:
        credential: the client's credential, which may change while the stream is open.
        presented: its value in the handshake, which applies to requests without their own.

    Attributes:
        asked_to_move: set when the node is stopping, and waits for `let_node_stop`; also set when
            the connection has ended.
    """

    def __init__(
        self,
        url: str,
        socket: Socket,
        credential: Credential | None = None,
        presented: str | None = None,
    ) -> None:
        import aiohttp  # already loaded; see `nodes._load_dialer`

        self.url = url
        self.is_fallback = False
        self.asked_to_move = asyncio.Event()
        self._socket = socket
        self._credential, self._presented = credential, presented
        self._socket_errors = (OSError, aiohttp.ClientError)
        self._frame_types = aiohttp.WSMsgType
        self._loop = asyncio.get_running_loop()
        self._last = 0
        self._pending: dict[int, _PendingRequest] = {}
        self._rows: list[tuple[int, bytes]] = []
        self._ready = asyncio.Event()
        self._close_reason: str | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._running = self._loop.create_task(self._run())

    @classmethod
    async def open(
        cls,
        http: aiohttp.ClientSession,
        url: str,
        tls: ssl.SSLContext | bool = True,
        credential: Credential | None = None,
        offers: dict[str, str] | None = None,
    ) -> Stream:
        """Connect. Raises aiohttp.ClientError, OSError, TimeoutError.

        Args:
            offers: further headers of the handshake.
        """
        presented = None if credential is None else credential.value
        headers = HEADERS if credential is None else HEADERS | credential.headers()
        headers = headers | (offers or {})
        socket = await http.ws_connect(
            url + STREAM, headers=headers, heartbeat=HEARTBEAT, max_msg_size=0, ssl=tls
        )
        return cls(url, socket, credential, presented)

    @property
    def is_open(self) -> bool:
        return self._close_reason is None

    @property
    def load(self) -> int:
        return len(self._pending)

    @property
    def requests(self) -> int:
        """The number of requests so far."""
        return self._last

    @property
    def is_awaited(self) -> bool:
        return any(pending.on_partial is None for pending in self._pending.values())

    async def request(
        self,
        method: str,
        target: str,
        body: Any = None,
        headers: dict[str, str] | None = None,
        *,
        wait: float = 0.0,
        on_partial: OnPartial | None = None,
    ) -> Response:
        """See `NodeConnection`."""
        future: asyncio.Future[Outcome] = self._loop.create_future()

        def done(outcome: Outcome) -> None:
            if not future.done():
                future.set_result(outcome)

        number = self.send(method, target, body, headers, done, on_partial=on_partial)
        try:
            outcome = await future
        except asyncio.CancelledError:
            self.cancel(number)
            raise
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def send(
        self,
        method: str,
        target: str,
        body: Any,
        headers: dict[str, str] | None,
        done: Done,
        *,
        on_partial: OnPartial | None = None,
        timeout: float = math.inf,
    ) -> int:
        """Queue a request, to be sent with the others from this iteration of the event loop.

        Args:
            done: called once with the outcome.
            timeout: seconds after which the outcome is TimeoutError; at least `TICK`.

        Returns the request number, for `cancel`. Raises as `NodeConnection.request`.
        """
        if self._close_reason is not None:
            raise NoResponse(self._close_reason, sent=False)
        number, credential = self._last + 1, self._credential
        if credential is not None and credential.value != self._presented:
            headers = credential.headers() | (headers or {})
        if headers:  # nodes do not accept nil as a body
            data = _encode((number, method, target, {} if body is None else body, headers))
        elif body is not None:
            data = _encode((number, method, target, body))
        else:
            data = _encode((number, method, target))
        if len(data) > MAX_FRAME:
            raise BodyTooLarge(f"a request has {len(data)} bytes", limit=MAX_FRAME)
        self._last = number
        until = math.inf
        if timeout != math.inf:
            until = self._loop.time() + timeout
            if self._timer is None:
                self._timer = self._loop.call_later(TICK, self._expire_requests)
        self._pending[number] = _PendingRequest(done, on_partial, until)
        self._enqueue(number, data)
        return number

    def cancel(self, number: int) -> None:
        """Withdraw a request, unless it has its response."""
        pending = self._pending.get(number)
        if pending is not None:
            pending.done, pending.on_partial = _ignore, None
            self._enqueue(number, _encode((number, "CANCEL")))

    def let_node_stop(self) -> None:
        """Tell a stopping node that it need not wait for this client any longer."""
        self._enqueue(NOTICE, _encode((NOTICE, "CANCEL")))

    def _expire_requests(self) -> None:
        """Fail the requests that have timed out."""
        time = self._loop.time()
        for number, pending in list(self._pending.items()):
            if time >= pending.until:
                done, pending.until = pending.done, math.inf
                self.cancel(number)
                done(TimeoutError())
        due = min((one.until for one in self._pending.values()), default=math.inf)
        self._timer = None
        if due != math.inf:  # a later request may have a shorter timeout
            self._timer = self._loop.call_at(min(due, time + TICK), self._expire_requests)

    def _enqueue(self, number: int, data: bytes) -> None:
        self._rows.append((number, data))
        self._ready.set()

    async def _run(self) -> None:
        parts = [self._loop.create_task(part()) for part in (self._read, self._write)]
        reason = CLOSED
        try:
            done, _ = await asyncio.wait(parts, return_when=asyncio.FIRST_COMPLETED)
            reason = next(iter(done)).result()
        except (Exception, asyncio.CancelledError):
            await self._shut_down(parts, reason)
            raise
        # Not in `finally`: nothing can be awaited once the loop is gone (GeneratorExit).
        await self._shut_down(parts, reason)

    async def _shut_down(self, parts: list[asyncio.Task[str]], reason: str) -> None:
        self._end(reason)
        for part in parts:
            part.cancel()
        await asyncio.gather(*parts, return_exceptions=True)
        with suppress(*self._socket_errors):
            await self._socket.close()

    async def _write(self) -> str:
        """Send queued requests until the connection fails, and return the reason."""
        try:
            while True:
                await self._ready.wait()
                self._ready.clear()
                rows, self._rows = self._rows, []
                while rows:
                    count = _fitting(rows)
                    for number, _ in rows[:count]:
                        if number in self._pending:
                            self._pending[number].sent = True
                    frame = _array_header(count) + b"".join([data for _, data in rows[:count]])
                    rows = rows[count:]
                    await self._socket.send_bytes(frame)
        except self._socket_errors as error:
            return f"the connection failed: {error!r}"

    async def _read(self) -> str:
        """Dispatch responses until the connection ends, and return the reason."""
        try:
            while (message := await self._socket.receive()).type is self._frame_types.BINARY:
                for number, row in enumerate(_decode(message.data)):
                    if number and not number % SLICE:
                        await asyncio.sleep(0)
                    self._dispatch(*row)
        except ValueError as error:
            return f"the node sent an invalid response: {error}"
        except self._socket_errors as error:  # aiohttp responds to pings in `receive`
            return f"the connection failed: {error!r}"
        if message.type is self._frame_types.CLOSE and message.extra:
            return f"the node closed the connection: {message.extra}"
        return f"the connection was closed ({self._socket.close_code})"

    def _dispatch(self, number: int, status: int, revision: int, value: Any, *_: Any) -> None:
        response = Response(status, revision, value)
        if status == PARTIAL:
            pending = self._pending.get(number)
            if pending is not None and pending.on_partial is not None:
                pending.on_partial(response)
            elif number == NOTICE:
                self.asked_to_move.set()
            return
        pending = self._pending.pop(number, None)
        if pending is not None:
            pending.done(response)

    def _end(self, reason: str) -> None:
        if self._close_reason is None:
            self._close_reason = reason
            self.asked_to_move.set()
            pending, self._pending = self._pending, {}
            if self._timer is not None:
                self._timer.cancel()
            for one in pending.values():
                one.done(NoResponse(reason, sent=one.sent))

    async def close(self, reason: str = CLOSED) -> None:
        """See `NodeConnection`."""
        self._end(reason)
        self._running.cancel()
        await asyncio.gather(self._running, return_exceptions=True)


def _ignore(_: Outcome) -> None:
    """Drop the outcome of a request that was cancelled."""


def _fitting(rows: list[tuple[int, bytes]]) -> int:
    """Return how many of the rows fit into one frame."""
    size = 0
    for count, (_, data) in enumerate(rows):
        size += len(data)
        if count and size > MAX_FRAME:
            return count
    return len(rows)


def _array_header(count: int) -> bytes:
    """Return the header of an array (MessagePack specification, "Array format")."""
    if count < 16:
        return bytes((0x90 | count,))
    return b"\xdc" + count.to_bytes(2) if count < 1 << 16 else b"\xdd" + count.to_bytes(4)


def error_of(response: Response) -> RaftcoordError:
    """Convert a problem response (RFC 9457) to an exception."""
    value = response.value if isinstance(response.value, dict) else {}
    slug, detail = value.get("type"), value.get("detail")
    fields = {
        key: item for key, item in value.items() if key not in ("type", "title", "status", "detail")
    }
    message = str(detail or f"the node answered {response.status}")
    error = RaftcoordError.from_wire({"slug": slug, "detail": message, "fields": fields})
    error.revision = response.revision
    return error


def trace_headers() -> dict[str, str]:
    """Return the headers that propagate the current OpenTelemetry span (W3C Trace Context).

    The result is empty unless the program has imported OpenTelemetry. It is also empty once the
    span has ended, so later lease renewals are not attributed to it.
    """
    trace = sys.modules.get("opentelemetry.trace")
    if trace is None:
        return {}
    span = trace.get_current_span()
    if not span.is_recording():
        return {}
    ids = span.get_span_context()
    headers = {"traceparent": f"00-{ids.trace_id:032x}-{ids.span_id:016x}-{ids.trace_flags:02x}"}
    if ids.trace_state:
        headers["tracestate"] = ids.trace_state.to_header()
    return headers
