"""One gRPC call, which passes its messages to a route."""

from typing import Final

from multidict import CIMultiDict

from raftcoord.errors import RaftcoordError
from raftcoord.server.connections.http2 import Handover
from raftcoord.server.context import AppContext
from raftcoord.server.grpc.messages import PROTOBUF, decode, encode
from raftcoord.server.grpc.stream import CallFailed, Stream
from raftcoord.server.handling.problems import problem
from raftcoord.server.handling.request import BODY_TIMEOUT
from raftcoord.server.handling.response import Response
from raftcoord.server.routes.etcd.encoding import Body, GrpcRequest
from raftcoord.server.routes.etcd.wire import Code, Failure, translate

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
    """

    def __init__(
        self,
        context: AppContext,
        connection: Handover,
        stream: Stream,
        metadata: dict[bytes, bytes],
        path: str,
        kinds: tuple[str, str],
    ) -> None:
        self.context = context
        self.stream = stream
        self._connection = connection
        self._target = f"/v3/{path}"
        self._request_kind, self._response_kind = kinds
        self._headers = CIMultiDict[str]()
        for key, name in _HEADERS.items():
            if metadata.get(key):
                self._headers[name] = metadata[key].decode("latin-1")
        if "Host" in self._headers:  # etcdctl 3.4 sends a member's whole URL
            self._headers["Host"] = self._headers["Host"].rpartition("://")[2]

    async def receive(self, timeout: float | None = None) -> Body | None:
        """Return the next message, or None after the last; see `Stream.receive`."""
        data = await self.stream.receive(timeout)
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
        transport = self._connection.transport
        response = await self._connection.handle(
            GrpcRequest(
                "POST", self._target, self._headers, transport, message=message, encoding=PROTOBUF
            )
        )
        if response.problem:  # the host or the connection was rejected, before any route
            raise CallFailed(translate(response).code, response.value["detail"])
        return response

    async def handle(self, message: Body) -> Response:
        """Return the route's successful response to a message."""
        response = await self.attempt(message)
        if isinstance(response, Failure):
            raise CallFailed(response.code, response.text)
        return response

    async def send(self, value: Body) -> None:
        """Send one message."""
        await self.stream.send([[encode(self._response_kind, value)]])


def failed(error: RaftcoordError) -> CallFailed:
    """Return etcd's status for an error."""
    failure = translate(problem(error))
    return CallFailed(failure.code, failure.text)
