"""One gRPC call, which passes its messages to a route.

**A temporary condition must not end a stream in a way that its client takes as final.** Such
conditions are a missing leader, a node that starts or stops, a limit, and a slow reader.

- Watch: Go and Java resume only after UNAVAILABLE or INTERNAL, and never after `NO_LEADER`.
  Node resumes after any status. None resumes a cancelled watch. So a temporary condition ends the
  whole stream, with UNAVAILABLE. The client then creates all its watches again, which it might
  never finish under a rate limit; that limit therefore only delays a message.
- LeaseKeepAlive: all three open a new stream after any status, but give up a lease that gets no
  response. So the accepted renewals get their responses before the status.
- Lock, Campaign, Observe: the application gets the error; only Java repeats a Lock. So an accepted
  call waits until its node has a leader again.

A client that sends the metadata `hasleader` asks for `NO_LEADER` instead, as with etcd.

Sources: client/v3/watch.go and lease.go in etcd; WatchImpl, LeaseImpl, LockImpl and ElectionImpl in
jetcd; watch.ts and lease.ts in microsoft/etcd3.
"""

import asyncio
from typing import Final

from multidict import CIMultiDict

from raftcoord.errors import RaftcoordError, RateLimited
from raftcoord.server.connections.http2 import Handover
from raftcoord.server.context import AppContext
from raftcoord.server.grpc.limits import CallLimits
from raftcoord.server.grpc.messages import PROTOBUF, decode, encode_in_pieces
from raftcoord.server.grpc.stream import CallFailed, Encoded, Stream
from raftcoord.server.handling.problems import problem
from raftcoord.server.handling.request import BODY_TIMEOUT
from raftcoord.server.handling.response import Response
from raftcoord.server.routes.etcd.encoding import Body, GrpcRequest
from raftcoord.server.routes.etcd.wire import Code, Failure, translate
from raftcoord.server.routes.keys.values import YieldMeter

NO_LEADER: Final = "etcdserver: no leader"
_HEADERS: Final = {
    b":authority": "Host",
    b"host": "Host",
    b"authorization": "Authorization",
    b"token": "Authorization",
    b"origin": "Origin",
    b"traceparent": "traceparent",
    b"x-request-id": "X-Request-Id",
}
"""Metadata that a route sees → its header. An Idempotency-Key would cover all of a stream."""


class Call:
    """A call in progress. Its methods raise CallFailed.

    Args:
        path: that of the route, below /v3/.
        kinds: the messages of its requests and responses.

    Attributes:
        requires_leader: the client has sent `hasleader`.
    """

    def __init__(
        self,
        context: AppContext,
        connection: Handover,
        limits: CallLimits,
        stream: Stream,
        metadata: dict[bytes, bytes],
        path: str,
        kinds: tuple[str, str],
    ) -> None:
        self.context = context
        self.stream = stream
        self.requires_leader = metadata.get(b"hasleader") == b"true"
        self._connection = connection
        self._limits = limits
        self._target = f"/v3/{path}"
        self._request_kind, self._response_kind = kinds
        self._message_size = 0  # of the latest message
        self._headers = CIMultiDict[str]()
        for key, name in _HEADERS.items():
            if metadata.get(key):
                self._headers[name] = metadata[key].decode("latin-1")
        # The check of Host protects against web pages; see `connections.origins`. Browsers use
        # HTTP/2 only after ALPN, in which a node prefers HTTP/1.1. They can still arrive through a
        # proxy, but send Origin with every request that has a body (Fetch Standard).
        if "Origin" not in self._headers:
            self._headers.pop("Host", None)

    async def receive(self, timeout: float | None = None) -> Body | None:
        """Return the next message, or None after the last; see `Stream.receive`."""
        data = await self.stream.receive(timeout)
        self._message_size = len(data or b"")
        try:
            return None if data is None else decode(self._request_kind, data)
        except RaftcoordError as error:
            raise failed(error) from None

    async def receive_one(self) -> Body:
        """Return the message of a call that has only one."""
        message = await self.receive(BODY_TIMEOUT)
        if message is None:
            raise CallFailed(Code.INVALID_ARGUMENT, "the call has no message")
        return message

    async def attempt(self, message: Body) -> Response:
        """Return the route's response to a message, which may be a `Failure`."""
        request = GrpcRequest(
            "POST",
            self._target,
            self._headers,
            self._connection.transport,
            message=message,
            encoding=PROTOBUF,
            requires_leader=self.requires_leader,
            message_size=self._message_size,
        )
        response = await self._connection.handle(request)
        if response.problem:  # the host or the connection was rejected, before any route
            raise CallFailed(translate(response).code, response.value["detail"])
        return response

    async def attempt_within_rate(self, message: Body) -> Response:
        """Do the same as `attempt`, but wait until the caller's rate limit admits the message."""
        response = await self.attempt(message)
        if _rate_delay(response):
            async with self._limits.rate_limited:
                while delay := _rate_delay(response := await self.attempt(message)):
                    self.stream.check_node_running()
                    await asyncio.sleep(delay)
        return response

    async def handle(self, message: Body) -> Response:
        """Return the route's successful response to a message."""
        response = await self.attempt(message)
        if isinstance(response, Failure):
            raise CallFailed(response.code, response.text)
        return response

    async def send(self, value: Body) -> None:
        """Send one message."""
        await self.stream.send([await self.encode(value)])

    async def encode(self, value: Body) -> Encoded:
        """Encode a response for `Stream.send`."""
        work = encode_in_pieces(self._response_kind, value, YieldMeter())
        return await self.context.pacer.run(work)


def _rate_delay(response: Response) -> float:
    """Return the seconds to wait if the rate limit has rejected a message, and otherwise 0."""
    if isinstance(response, Failure) and response.slug == RateLimited.slug:
        return max(response.retry_after, 0.001)  # it is rounded to milliseconds
    return 0


def failed(error: RaftcoordError) -> CallFailed:
    """Return etcd's status for an error."""
    failure = translate(problem(error))
    return CallFailed(failure.code, failure.text)
