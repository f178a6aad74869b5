"""A WebSocket to a node, on which many requests are under way at once.

A frame is a MessagePack array of requests there and of answers back, see docs/api.md, "The stream".
All requests of one turn of the loop leave together.
"""

import asyncio
import math
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple, Protocol

import aiohttp
import msgspec

from raftcoord import __version__
from raftcoord.errors import BodyTooLarge, RaftcoordError

HEARTBEAT = 4.0
"""Seconds between two signs of life; half as long without an answer, and the connection is over."""
MOST = 1_000
"""Requests under way on one connection; a node takes 1,024."""
MAX_FRAME = (1 << 20) - 16
MORE = 100
SLICE = 32
"""Responses handed out in one turn of the loop. The next requests of these callers then leave
early, and the node works on them while this process handles the remaining responses."""
TICK = 1.0
"""Seconds between two looks for requests whose time is over: one timer for all of them."""
HEADERS = {"User-Agent": f"raftcoord/{__version__}", "Accept-Encoding": "identity"}
"""The same from every Python: each would say its own version, and what it can unpack."""
_STREAM = "/v1/stream"

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder().decode


class Answer(NamedTuple):
    """What a node answered. `value` is what the JSON of the API says."""

    status: int
    revision: int
    value: Any


Told = Callable[[Answer], None]


class ConnectionOver(Exception):
    """There is no answer of a node.

    Args:
        sent: the request may have reached the node.
        rest: seconds after which a retry makes sense; 0 if unknown.
    """

    def __init__(self, why: str, *, sent: bool, rest: float = 0.0) -> None:
        super().__init__(why)
        self.sent = sent
        self.rest = rest


class Wire(Protocol):
    """A connection. url: of its node. is_open: it takes requests. load: how many have no answer."""

    url: str

    @property
    def is_open(self) -> bool: ...

    @property
    def load(self) -> int: ...

    async def ask(
        self,
        method: str,
        target: str,
        body: Any = None,
        headers: dict[str, str] | None = None,
        *,
        wait: float = 0.0,
        more: Told | None = None,
    ) -> Answer:
        """Return the answer, which may be an error. Cancelling withdraws the request.

        Args:
            wait: seconds that the node is asked to wait.
            more: called with each answer of status 100; another answer follows it.

        Raises ConnectionOver; BodyTooLarge, and TypeError for what has no MessagePack.
        """

    async def close(self) -> None:
        """End it; what has no answer is taken back."""


Outcome = Answer | Exception
"""Response to a request, or the reason why there is none: ConnectionOver or TimeoutError."""
Done = Callable[[Outcome], None]


class Sent(NamedTuple):
    """A request that was sent without `Wire.ask`, and its outcome."""

    wire: "Wire"
    outcome: Outcome

    def answer(self) -> Answer:
        """Return the response, or raise the reason why there is none."""
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return self.outcome


class _Asked:
    """A request without a response.

    Args:
        done: called once with the outcome.
        more: called with each response of status 100.
        until: time of the event loop at which the request ends with TimeoutError.
    """

    __slots__ = ("done", "more", "sent", "until")

    def __init__(self, done: Done, more: Told | None, until: float) -> None:
        self.done = done
        self.more = more
        self.until = until
        self.sent = False


class Stream:
    """A WebSocket (`Wire`)."""

    def __init__(self, url: str, socket: aiohttp.ClientWebSocketResponse) -> None:
        self.url = url
        self._socket = socket
        self._loop = asyncio.get_running_loop()
        self._last = 0
        self._asked: dict[int, _Asked] = {}
        self._rows: list[tuple[int, bytes]] = []
        self._ready = asyncio.Event()
        self._over: str | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._running = self._loop.create_task(self._run())

    @classmethod
    async def open(
        cls, http: aiohttp.ClientSession, url: str, tls: ssl.SSLContext | bool = True
    ) -> "Stream":
        """Connect. Raises aiohttp.ClientError, OSError, TimeoutError."""
        socket = await http.ws_connect(
            url + _STREAM, headers=HEADERS, heartbeat=HEARTBEAT, max_msg_size=0, ssl=tls
        )
        return cls(url, socket)

    @property
    def is_open(self) -> bool:
        return self._over is None

    @property
    def load(self) -> int:
        return len(self._asked)

    async def ask(
        self,
        method: str,
        target: str,
        body: Any = None,
        headers: dict[str, str] | None = None,
        *,
        wait: float = 0.0,
        more: Told | None = None,
    ) -> Answer:
        """See `Wire`."""
        response: asyncio.Future[Outcome] = self._loop.create_future()

        def done(outcome: Outcome) -> None:
            if not response.done():
                response.set_result(outcome)

        number = self.send(method, target, body, headers, done, more=more)
        try:
            outcome = await response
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
        more: Told | None = None,
        timeout: float = math.inf,
    ) -> int:
        """Send a request together with the others of this turn of the event loop.

        Args:
            done: called once with the outcome.
            timeout: seconds after which the outcome is TimeoutError, `TICK` late at most.

        Returns the number of the request, for `cancel`. Raises as `Wire.ask`.
        """
        if self._over is not None:
            raise ConnectionOver(self._over, sent=False)
        number = self._last + 1
        if headers:  # nil is no body for a node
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
                self._timer = self._loop.call_later(TICK, self._end_late)
        self._asked[number] = _Asked(done, more, until)
        self._put(number, data)
        return number

    def cancel(self, number: int) -> None:
        """Withdraw a request, unless it has its response."""
        asked = self._asked.get(number)
        if asked is not None:
            asked.done, asked.more = _ignore, None
            self._put(number, _encode((number, "CANCEL")))

    def _end_late(self) -> None:
        """End the requests whose time is over."""
        time = self._loop.time()
        for number, asked in list(self._asked.items()):
            if time >= asked.until:
                done, asked.until = asked.done, math.inf
                self.cancel(number)
                done(TimeoutError())
        is_needed = any(one.until != math.inf for one in self._asked.values())
        self._timer = self._loop.call_later(TICK, self._end_late) if is_needed else None

    def _put(self, number: int, data: bytes) -> None:
        self._rows.append((number, data))
        self._ready.set()

    async def _run(self) -> None:
        parts = [self._loop.create_task(part()) for part in (self._read, self._write)]
        why = "it was closed"
        try:
            done, _ = await asyncio.wait(parts, return_when=asyncio.FIRST_COMPLETED)
            why = next(iter(done)).result()
        except (Exception, asyncio.CancelledError):
            await self._leave(parts, why)
            raise
        # No `finally`: where the loop itself is gone (GeneratorExit) nothing can be awaited.
        await self._leave(parts, why)

    async def _leave(self, parts: list[asyncio.Task[str]], why: str) -> None:
        self._end(why)
        for part in parts:
            part.cancel()
        await asyncio.gather(*parts, return_exceptions=True)
        with suppress(OSError, aiohttp.ClientError):
            await self._socket.close()

    async def _write(self) -> str:
        """Send what there is, on and on; why it could not."""
        try:
            while True:
                await self._ready.wait()
                self._ready.clear()
                rows, self._rows = self._rows, []
                while rows:
                    count = _fitting(rows)
                    for number, _ in rows[:count]:
                        if number in self._asked:
                            self._asked[number].sent = True
                    frame = _array(count) + b"".join([data for _, data in rows[:count]])
                    rows = rows[count:]
                    await self._socket.send_bytes(frame)
        except (OSError, aiohttp.ClientError) as error:
            return f"it broke: {error!r}"

    async def _read(self) -> str:
        """Take answers until there are no more; why."""
        try:
            while (message := await self._socket.receive()).type is aiohttp.WSMsgType.BINARY:
                for number, row in enumerate(_decode(message.data)):
                    if number and not number % SLICE:
                        await asyncio.sleep(0)
                    self._take(*row)
        except ValueError as error:
            return f"the node sent what is no answer: {error}"
        if message.type is aiohttp.WSMsgType.CLOSE and message.extra:
            return f"the node closed the connection: {message.extra}"
        return f"the connection was closed ({self._socket.close_code})"

    def _take(self, number: int, status: int, revision: int, value: Any, *_: Any) -> None:
        answer = Answer(status, revision, value)
        if status == MORE:
            asked = self._asked.get(number)
            if asked is not None and asked.more is not None:
                asked.more(answer)
            return
        asked = self._asked.pop(number, None)
        if asked is not None:
            asked.done(answer)

    def _end(self, why: str) -> None:
        if self._over is None:
            self._over = why
            asked, self._asked = self._asked, {}
            if self._timer is not None:
                self._timer.cancel()
            for one in asked.values():
                one.done(ConnectionOver(why, sent=one.sent))

    async def close(self) -> None:
        """See `Wire`."""
        self._end("it was closed")
        self._running.cancel()
        await asyncio.gather(self._running, return_exceptions=True)


def _ignore(_: Outcome) -> None:
    """Drop the outcome of a request that was cancelled."""


def _fitting(rows: list[tuple[int, bytes]]) -> int:
    """How many of them go into one frame."""
    size = 0
    for count, (_, data) in enumerate(rows):
        size += len(data)
        if count and size > MAX_FRAME:
            return count
    return len(rows)


def _array(count: int) -> bytes:
    """The head of an array of so many entries (MessagePack specification, "Array format")."""
    if count < 16:
        return bytes((0x90 | count,))
    return b"\xdc" + count.to_bytes(2) if count < 1 << 16 else b"\xdd" + count.to_bytes(4)


def error_of(answer: Answer) -> RaftcoordError:
    """The error that an answer is (RFC 9457)."""
    value = answer.value if isinstance(answer.value, dict) else {}
    slug, detail = value.get("type"), value.get("detail")
    fields = {
        key: item for key, item in value.items() if key not in ("type", "title", "status", "detail")
    }
    said = str(detail or f"the node answered {answer.status}")
    error = RaftcoordError.from_wire({"slug": slug, "detail": said, "fields": fields})
    error.revision = answer.revision
    return error
