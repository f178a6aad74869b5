"""The benchmark's HTTP requests, translated for `/v1/stream`, which the Python client uses."""

from __future__ import annotations

from http import HTTPStatus

from msgspec import json, msgpack

from bench.load.dialects import Conversation, RaftcoordDialect, UnexpectedResponse
from bench.load.wire import Connection
from chaos.simulation.runtime.network import ADDRESS

_HANDSHAKE = (
    f"GET /v1/stream HTTP/1.1\r\nHost: {ADDRESS}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    f"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {'A' * 22}==\r\n\r\n"
).encode()
_BINARY, _MASKED, _TWO_BYTE_LENGTH = 0x82, 0x80, 126
_ZERO_MASK = bytes(4)


class StreamConnection(Connection):
    """A WebSocket (RFC 6455 §5.2) for one request at a time. The network must not split frames."""

    def send(self, request: bytes, authorization: bytes = b"") -> None:
        """Send the method, target and body of an HTTP request, without its headers."""
        if request == _HANDSHAKE:
            super().send(request)
            return
        head, _, body = request.partition(b"\r\n\r\n")
        method, target, _ = head.decode().split(" ", 2)
        row = (1, method, target, json.decode(body)) if body else (1, method, target)
        payload = msgpack.encode([row])
        assert len(payload) < _TWO_BYTE_LENGTH, "the length fits into the frame's second byte"
        super().send(bytes((_BINARY, _MASKED | len(payload))) + _ZERO_MASK + payload)

    def data_received(self, data: bytes) -> None:
        if data.startswith(b"HTTP"):
            self._on_response(int(data.split()[1]), data)
            return
        start = 4 if data[1] == _TWO_BYTE_LENGTH else 2
        ((_, status, _, value, *_),) = msgpack.decode(data[start:])
        self._on_response(status, json.encode(value))


class StreamDialect(RaftcoordDialect):
    """The requests of `RaftcoordDialect`, on a stream."""

    connection = StreamConnection

    def setup(self, operation: str = "") -> Conversation:
        response = yield _HANDSHAKE
        if response[0] != HTTPStatus.SWITCHING_PROTOCOLS:
            raise UnexpectedResponse("handshake", response)
        yield from super().setup(operation)
