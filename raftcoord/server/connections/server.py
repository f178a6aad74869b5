"""The HTTP server: connection limits, and ordinary requests.

It uses aiohttp's low-level server without the application layer. We have our own routes, errors and
responses, and that layer costs throughput (39,000 against 33,000 requests/s with empty handlers).
"""

import asyncio
from collections import Counter
from contextlib import suppress
from functools import partial
from typing import cast

from aiohttp.web import BaseRequest, RequestHandler, Server, StreamResponse

from raftcoord.errors import Forbidden, LimitReached, RaftcoordError
from raftcoord.server.connections.admission import Admission
from raftcoord.server.connections.binding import is_tested
from raftcoord.server.connections.connection import Connection, FallbackConnection, Shared
from raftcoord.server.connections.dispatch import HttpApp
from raftcoord.server.connections.heads import HeadReader
from raftcoord.server.connections.reading import ReadingConnection
from raftcoord.server.connections.stream import StreamSocket
from raftcoord.server.flow.quotas import network
from raftcoord.server.flow.turn_queue import TurnQueue
from raftcoord.server.gateway.request_ids import given_id
from raftcoord.server.handling.media import wants_msgpack
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import (
    CLOSE,
    KEEP_ALIVE,
    Response,
    SerializedResponse,
    encode_ahead,
    is_large,
)
from raftcoord.server.handling.streaming import ChunkStream, EventStream, FileStream
from raftcoord.shared import arguments
from raftcoord.shared.cluster_name import HEADER, OTHER_CLUSTER

INPUTS_PER_TURN = 512
"""Reads that a turn parses, and requests of streams. The loop reads all sockets before it runs its
timers, so thousands of requests at once would delay the heartbeats until an election."""


class HttpServer(Server):
    """Protocol factory for the HTTP port.

    Args:
        limit: maximum number of open connections; see `admission`.
        node: the node's id, for messages.
        per_address: maximum number of connections from one address; 0 disables this limit.
        read_heads: whether `ReadingConnection` is used. If not, aiohttp parses every request.
    """

    def __init__(
        self,
        app: HttpApp,
        limit: int,
        *,
        node: str = "this node",
        per_address: int = 0,
        read_heads: bool = True,
    ) -> None:
        # When a client disconnects, its handler is cancelled, which undoes its acquire.
        super().__init__(self._serve, handler_cancellation=True)
        self.heads = HeadReader(app.origins.is_known_host) if read_heads and is_tested() else None
        self.app = app
        self.admission = Admission(limit, node, app.context.standbys)
        app.context.gateway.other_limits["limits.connections"] = lambda: self.admission.places
        inputs, closes = TurnQueue(INPUTS_PER_TURN), TurnQueue(INPUTS_PER_TURN // 2)
        self._shared = Shared(self, app, self.admission.places, inputs, closes, self._handle)
        self._stream_inputs = TurnQueue(INPUTS_PER_TURN)
        self._per_address = per_address
        self._by_network: Counter[str] = Counter()

    def __call__(self) -> RequestHandler:
        if self.heads is None:
            return FallbackConnection(self._shared)
        return ReadingConnection(self._shared, self.heads)

    def connection_made(self, handler: RequestHandler, transport: asyncio.Transport) -> None:
        """Enforce the connection limits."""
        super().connection_made(handler, transport)
        assert isinstance(handler, Connection)
        self.admission.add(handler, transport)
        from_network = self._count(handler, 1) if self._per_address else 0
        if from_network > self._per_address:
            if self.app.context.standbys.close_one_of(network(handler.address)):
                return
            detail = f"{self._per_address} connections from this address are open already"
            error = LimitReached(detail, field="connections_per_address", limit=self._per_address)
            transport.write(handler.closing_response(error, 429))
            transport.close()

    def connection_lost(self, handler: RequestHandler, exc: BaseException | None = None) -> None:
        super().connection_lost(handler, exc)
        assert isinstance(handler, Connection)
        self.admission.remove(handler)
        if self._per_address:
            self._count(handler, -1)

    def pre_shutdown(self) -> None:
        """Close the standbys, and all other connections once their requests have responses."""
        self.app.context.standbys.shrink_to(0)
        super().pre_shutdown()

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

    async def _handle(self, client: Connection, request: Request) -> Response:
        """Handle a request, unless its origin, its cluster or the connection limit forbids that."""
        app = self.app
        client.begin(request)
        try:
            app.origins.check(request)
            self._check_cluster(request)
            if client.is_spare and not self.admission.promote(client):
                self._require_monitoring(request)
        except RaftcoordError as error:
            request.id = given_id(request.headers)
            return app.error_response(error, request)
        return await app.handle(request)

    def _check_cluster(self, request: Request) -> None:
        """Raise Forbidden if a request is meant for another cluster. Its head is never simple."""
        wanted = request.headers.get(HEADER)
        if wanted and wanted != (own := self.app.context.names[0]):
            text = f"this node belongs to cluster {own}, but {HEADER} is {arguments.shown(wanted)}"
            raise Forbidden(text, reason=OTHER_CLUSTER)

    async def _respond(self, http: BaseRequest) -> StreamResponse:
        app = self.app
        request = Request(http.method, _target(http), http.headers, http.transport, None, http)
        client = cast("Connection", http.protocol)
        response = await self._handle(client, request)
        if response.upgrade or response.messages is not None:
            request.end_with_input()
        if response.upgrade:
            return StreamSocket(app, self._stream_inputs, self.admission)
        if response.messages is not None or response.file is not None:
            response.headers += app.request_log.header(request)
            if response.file is not None:
                return FileStream(response, response.file)
            if response.media is not None:
                return ChunkStream(response, response.messages, chunked=http.version.minor > 0)
            return EventStream(response, response.messages)
        keep_alive = http.keep_alive and http.content.is_eof() and not client.is_spare
        connection = CLOSE if not keep_alive else b"" if http.version.minor else KEEP_ALIVE
        abandon = partial(app.context.gateway.abandon, request.sent)
        try:
            if is_large(response):
                await encode_ahead(response, app.context.pacer, wants_msgpack(http.headers))
        except asyncio.CancelledError:
            abandon()
            raise
        data, rest = app.serialize(request, response, connection)
        return SerializedResponse(data, keep_alive, rest, abandon)

    def _require_monitoring(self, request: Request) -> None:
        """Raise Overloaded unless a spare connection may serve this request."""
        with suppress(RaftcoordError):
            if self.app.resolve(request).is_monitoring:
                return
        self.admission.count_rejection()
        raise self.admission.error()


def _target(http: BaseRequest) -> str:
    """Return the path and query as sent, without the host of an absolute URL (RFC 9112 §3.2.2)."""
    target = http.raw_path
    return target if target.startswith("/") else http.rel_url.raw_path_qs
