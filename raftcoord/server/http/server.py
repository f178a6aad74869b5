"""The HTTP server: connection limits, and ordinary requests.

It uses aiohttp's low-level server without the application layer. We have our own routes, errors and
responses, and that layer costs throughput (39,000 against 33,000 requests/s with empty handlers).
"""

import asyncio
from collections import Counter
from functools import partial

from aiohttp.web import BaseRequest, RequestHandler, Server, StreamResponse

from raftcoord.errors import LimitReached, RaftcoordError
from raftcoord.server.api.large import encode_ahead
from raftcoord.server.api.media import wants_msgpack
from raftcoord.server.api.request import Request
from raftcoord.server.api.response import serialize
from raftcoord.server.api.streaming import EventStream, FileStream
from raftcoord.server.http.connection import Connection
from raftcoord.server.http.dispatch import HttpApp
from raftcoord.server.http.fast_path import FastConnection, FastPath, is_supported
from raftcoord.server.http.stream import StreamSocket
from raftcoord.server.operations.quotas import network


class HttpServer(Server):
    """Protocol factory for the HTTP port.

    Args:
        limit: maximum number of open connections; further ones are closed immediately.
        per_address: maximum number of connections from one address; 0 disables this limit.
        fast_path: whether plain lock requests may bypass aiohttp.
    """

    def __init__(
        self, app: HttpApp, limit: int, *, per_address: int = 0, fast_path: bool = True
    ) -> None:
        # When a client disconnects, its handler is cancelled, which undoes its acquire.
        super().__init__(self._serve, handler_cancellation=True)
        self.fast_path = FastPath(app) if fast_path and is_supported() else None
        self.app = app
        self._limit = limit
        self._per_address = per_address
        self._open = 0
        self._by_network: Counter[str] = Counter()

    def __call__(self) -> RequestHandler:
        if self.fast_path is None:
            return Connection(self, self.app)
        return FastConnection(self, self.fast_path)

    @property
    def free_connections(self) -> int:
        """Number of further connections that the server would accept."""
        return self._limit - self._open

    def connection_made(self, handler: RequestHandler, transport: asyncio.Transport) -> None:
        """Enforce the connection limits, which leave file descriptors for storage and peers."""
        super().connection_made(handler, transport)
        assert isinstance(handler, Connection)
        self._open += 1
        from_network = self._count(handler, 1) if self._per_address else 0
        if self._open > self._limit:
            transport.abort()
        elif from_network > self._per_address:
            detail = f"{self._per_address} connections from this address are open already"
            error = LimitReached(detail, field="connections_per_address", limit=self._per_address)
            transport.write(handler.closing_response(error, 429))
            transport.close()

    def connection_lost(self, handler: RequestHandler, exc: BaseException | None = None) -> None:
        super().connection_lost(handler, exc)
        assert isinstance(handler, Connection)
        self._open -= 1
        if self._per_address:
            self._count(handler, -1)

    def _count(self, connection: Connection, change: int) -> int:
        """Update and return the number of connections from this client's network."""
        key = network(connection.address)
        count = self._by_network[key] = self._by_network[key] + change
        if count <= 0:
            del self._by_network[key]
        return count

    async def _serve(self, http: BaseRequest) -> StreamResponse:
        self.app.request_started()
        try:
            return await self._respond(http)
        finally:
            self.app.request_finished()

    async def _respond(self, http: BaseRequest) -> StreamResponse:
        app, request = self.app, Request.of(http, http.method, _target(http))
        try:
            app.origins.check(http)
        except RaftcoordError as error:
            response = app.error_response(error, http.method, http.raw_path)
        else:
            response = await app.handle(request)
        response.headers += app.request_log.header(request)
        if response.upgrade:
            return StreamSocket(app)
        if response.messages is not None:
            return EventStream(response, response.messages, response.revision)
        if response.file is not None:
            return FileStream(response, response.file, response.revision)
        if not http.content.is_eof():
            response.close = True
        await encode_ahead(response, app.context.pacer, msgpack=wants_msgpack(http))
        serialized = serialize(response, http, response.revision or app.revision())
        if response.wait is not None:
            abandon = app.context.gateway.acquires.abandon
            serialized.on_write_failed = partial(abandon, response.wait)
        return serialized


def _target(http: BaseRequest) -> str:
    """Return the path and query as sent, without the host of an absolute URL (RFC 9112 §3.2.2)."""
    target = http.raw_path
    return target if target.startswith("/") else http.rel_url.raw_path_qs
