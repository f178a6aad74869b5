"""The door: a request in, its handler's answer out, every error as a problem.

It stands on aiohttp's server itself, without its application layer: routes, errors and responses
are ours anyway, and each layer costs a request (39,000/s here, 33,000/s there, empty handlers).
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

from aiohttp.web import BaseRequest, RequestHandler, Server, StreamResponse

from raftcoord.errors import InternalError, LimitReached, Malformed, RaftcoordError
from raftcoord.server.api import conditions
from raftcoord.server.api.auth import SIMPLE, is_open, reads
from raftcoord.server.api.file_stream import FileStream
from raftcoord.server.api.problems import problem
from raftcoord.server.api.request import Request
from raftcoord.server.api.response import NO_STORE, SAFE, Response, plain, write
from raftcoord.server.api.router import Handler, Router
from raftcoord.server.api.streaming import EventStream
from raftcoord.server.context import AppContext
from raftcoord.server.http.fast_path import HEAD_PATIENCE, Hot, HotConnection, possible
from raftcoord.server.http.origins import Origins
from raftcoord.server.http.stream import StreamSocket
from raftcoord.server.operations.quotas import is_vital, network
from raftcoord.server.operations.request_log import RequestLog

_log = logging.getLogger("raftcoord.door")

KEEP_ALIVE = 600.0
"""Seconds an idle connection stays open."""
GONE = 499
"""The status of an answer that nobody reads."""
LINGER = 2.0
"""Seconds the rest of a body is read and dropped after its answer, so that it can be read."""


class HttpApp:
    """Answers requests.

    Args:
        front: what the handlers get first.
        revision: the applied index now, for answers that carry none of their own.
        incident: names an unexpected error, for the log and the caller.
    """

    def __init__(
        self,
        router: Router,
        origins: Origins,
        front: AppContext,
        revision: Callable[[], int],
        incident: Callable[[], str],
    ) -> None:
        self._router = router
        self.origins = origins
        self.front = front
        self.revision = revision
        self._incident = incident
        self.reports = RequestLog(front.gateway, front.requests, front.slow, front.held_up)
        self._active = 0
        self._idle: asyncio.Future[None] | None = None

    async def __call__(self, request: BaseRequest) -> StreamResponse:
        """Answer one request; what goes wrong is an answer too."""
        self.begun()
        try:
            return await self._answer(request)
        finally:
            self.ended()

    def begun(self) -> None:
        """A request more is being answered."""
        self._active += 1

    def ended(self) -> None:
        """One less."""
        self._active -= 1
        if self._idle is not None and not self._active and not self._idle.done():
            self._idle.set_result(None)

    async def drained(self, seconds: float) -> None:
        """Return when no request is being answered, or the time is over."""
        if self._active:
            self._idle = asyncio.get_running_loop().create_future()
            await asyncio.wait([self._idle], timeout=seconds)

    async def _answer(self, request: BaseRequest) -> StreamResponse:
        call = Request.of(request, request.method, _target(request))
        try:
            self.origins.check(request)
        except RaftcoordError as error:
            answer = self.failed(error, request.method, request.raw_path)
        else:
            answer = await self.handle(call)
        answer.headers += self.reports.header(call)
        if answer.upgrade:
            return StreamSocket(self)
        if answer.messages is not None:
            return EventStream(answer, answer.messages, answer.revision)
        if answer.file is not None:
            return FileStream(answer, answer.file, answer.revision)
        if not request.content.is_eof():
            answer.close = True
        response = write(answer, request, answer.revision or self.revision())
        if answer.wait is not None:
            response.unwritten = partial(self.front.gateway.acquires.abandon, answer.wait)
        return response

    async def handle(self, call: Request) -> Response:
        """What its handler answers to a request; what goes wrong is an answer too."""
        handler, traces = None, self.front.traces
        span = None if traces is None else traces.begin(call)
        call.began = self.front.requests.now()
        try:
            call.path, _, call.query_string = call.target.partition("?")
            handler, call.names = self._resolve(call)
            answer = await self._admitted(handler, call)
        except asyncio.CancelledError:  # who asked went away, and may be told of all the same
            self._audit(handler, call, Response(None, status=GONE))
            if span is not None:
                span.end()
            raise
        except Exception as error:  # noqa: BLE001  # a bug is an answer, and no wedge
            answer = self.failed(error, call.method, call.target)
        self._audit(handler, call, answer)
        answer.wait = call.wait  # also of an error: where nobody knows, it may be granted yet
        self.front.requests.answered(handler, answer, call)
        if traces is not None and span is not None:
            route = None if handler is None else self.front.requests.routes.get(handler)
            traces.end(span, call, route, answer)
        return answer

    def _resolve(self, call: Request) -> tuple[Handler, list[str]]:
        try:
            return self._router.resolve(call.method, call.path)
        except RaftcoordError:
            self._count(call)  # who asks for what there is not asks as well
            raise

    def _audit(self, handler: Handler | None, call: Request, answer: Response) -> None:
        audit = self.front.audit
        if audit is not None and handler is not None:
            route = self.front.requests.routes[handler]
            read = reads(route) and not is_open(route)
            audit.answered(route, call, answer, self.reports.name, read=read)

    async def _admitted(self, handler: Handler, call: Request) -> Response:
        """What the handler answers, where its caller may ask, and hear it."""
        front, gateway = self.front, self.front.gateway
        routes = front.requests.routes
        if gateway.machine.access.begun:
            route = routes[handler]
            await front.auth.admit(gateway, call, route, partial(self._count, call))
        else:
            self._count(call)
        if call.method not in SAFE and not (handler in routes and routes[handler].conditional):
            conditions.refuse(call.request)
        answer = await handler(front, call)
        # Who watches an open cluster is to hear no more once it asks for credentials.
        if gateway.machine.access.begun or answer.messages is not None:
            front.auth.answered(gateway, call, routes[handler], answer)
        return answer

    def _count(self, call: Request) -> None:
        """It is one request more of its caller. Raises RateLimited."""
        quotas = self.front.quotas
        if quotas is not None:
            identity = "" if call.nameless else call.caller.identity
            caller = identity or network(call.request.remote or "")
            quotas.take(caller, vital=is_vital(call.method, call.target))

    def failed(self, error: Exception, method: str, target: str) -> Response:
        """The answer where a request met an error, or a bug, which the log gets too."""
        if isinstance(error, RaftcoordError):
            # A refusal before the route's handler must not be kept for those that get behind it.
            simple = target.partition("?")[0].endswith(SIMPLE)
            return problem(error, headers=NO_STORE if simple else b"")
        incident = self._incident()
        _log.error("incident %s: %s %.200s", incident, method, target, exc_info=error)
        return problem(_bug(incident))

    def unreadable(self, request: BaseRequest, status: int, said: str) -> StreamResponse:
        """The answer to what is no HTTP request."""
        detail = f"this is no request that can be read: {said[:300]}"
        error = Malformed(detail, field="request", allowed="HTTP/1.1")
        answer = problem(error, status=status)
        answer.status = status
        answer.close = True
        return write(answer, request, self.revision())

    def last_words(self, error: RaftcoordError, status: int) -> bytes:
        """The answer to who has not asked, before his connection is closed."""
        answer = problem(error, status=status, headers=b"Connection: close\r\n")
        answer.status = status
        return plain(answer, self.revision())


class _Connection(HotConnection):
    """aiohttp's connection, with its own errors as problems."""

    __slots__ = ("_door",)

    def __init__(self, manager: Server, hot: Hot | None, door: HttpApp, **options: Any) -> None:
        super().__init__(manager, hot, **options)
        self._door = door

    def handle_error(
        self,
        request: BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> StreamResponse:
        """An error outside of the door: a request that cannot be parsed."""
        if request.writer.output_size > 0:
            raise ConnectionError("an answer was begun")
        if status >= 500:
            _log.error("a connection failed", exc_info=exc)
        return self._door.unreadable(request, status, message or "")

    def too_slow(self) -> bytes:
        """See `HotConnection`."""
        text = f"the head of a request did not come within {HEAD_PATIENCE:g} s"
        return self._door.last_words(Malformed(text, field="request", allowed="a whole head"), 408)


class HttpServer(Server):
    """Makes a connection object for each connection.

    Args:
        limit: connections open at once; more are closed at once. of_one: from one address; 0 for
            as many as there are.
        hot: whether plain requests for locks may go the short way (`hot`).
    """

    def __init__(self, door: HttpApp, limit: int, *, of_one: int = 0, hot: bool = True) -> None:
        # A handler whose caller went away is cancelled: what it acquired is given back.
        super().__init__(door, handler_cancellation=True)
        self.hot = Hot(door) if hot and possible() else None
        self._door = door
        self._limit = limit
        self._of_one = of_one
        self._open = 0
        self._from: Counter[str] = Counter()

    def __call__(self) -> RequestHandler:
        return _Connection(
            self,
            self.hot,
            self._door,
            loop=asyncio.get_running_loop(),
            access_log=None,
            keepalive_timeout=KEEP_ALIVE,
            lingering_time=LINGER,
            auto_decompress=False,
        )

    @property
    def room(self) -> int:
        """How many more connections it takes."""
        return self._limit - self._open

    def connection_made(self, handler: RequestHandler, transport: asyncio.Transport) -> None:
        """One more; beyond the limit it is closed, so that files and peers keep descriptors."""
        super().connection_made(handler, transport)
        self._open += 1
        of_this = 0
        if self._of_one and isinstance(handler, _Connection):
            self._from[handler.network] += 1
            of_this = self._from[handler.network]
        if self._open > self._limit:
            transport.abort()
        elif of_this > self._of_one:
            transport.write(self._door.last_words(_one_too_many(self._of_one), 429))
            transport.close()

    def connection_lost(self, handler: RequestHandler, exc: BaseException | None = None) -> None:
        """One less."""
        super().connection_lost(handler, exc)
        self._open -= 1
        if self._of_one and isinstance(handler, _Connection):
            self._from[handler.network] -= 1
            if self._from[handler.network] <= 0:
                del self._from[handler.network]


def _one_too_many(limit: int) -> LimitReached:
    text = f"{limit} connections from this address are open already"
    return LimitReached(text, field="connections_per_address", limit=limit)


def _bug(incident: str) -> InternalError:
    detail = f"this node met a bug; its log knows it as incident {incident}"
    return InternalError(detail, incident=incident)


def _target(request: BaseRequest) -> str:
    """Path and query as sent; a proxy's absolute form (RFC 9112 §3.2.2) without its host."""
    target = request.raw_path
    return target if target.startswith("/") else request.rel_url.raw_path_qs
