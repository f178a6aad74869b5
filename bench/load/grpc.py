"""A minimal gRPC connection for small unary calls, one at a time, over HTTP/2 (RFC 9113).

It does not decode response headers. A failed call has no message, so its body is empty. Flow
control needs no bookkeeping: one small request fits into the server's initial windows, and the
client's window lasts for 2 GiB of responses.
"""

from __future__ import annotations

import asyncio
from functools import cache
from struct import Struct

from bench.load.wire import Connection

_HEAD = Struct(">IBI")
"""Header of a frame: length and type together, flags, and stream (§4.1)."""
_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _GOAWAY, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
_END_STREAM, _ACK, _END_HEADERS = 1, 1, 4
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_WINDOW = (1 << 31) - (1 << 16)


def field(number: int, value: int | bytes) -> bytes:
    """Encode one field of a Protocol Buffers message."""
    if isinstance(value, int):
        return _varint(number << 3) + _varint(value)
    return _varint(number << 3 | 2) + _varint(len(value)) + value


def _varint(number: int) -> bytes:
    return b"%c" % number if number < 128 else b"%c%b" % (number & 127 | 128, _varint(number >> 7))


def call(path: bytes, *fields: bytes) -> bytes:
    """Return a request for `GrpcConnection.send`, whose message has these encoded fields."""
    message = b"".join(fields)
    return b"%b \0%b%b" % (path, len(message).to_bytes(4), message)


def _frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return _HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


@cache
def _headers(path: bytes, token: bytes) -> bytes:
    """Return the headers of a call as literals (RFC 7541 §6.2.2)."""
    fields = {
        b":method": b"POST",
        b":scheme": b"http",
        b":authority": b"localhost",
        b":path": path,
        b"content-type": b"application/grpc",
        b"te": b"trailers",
        **({b"token": token} if token else {}),
    }
    return b"".join(
        b"\0%c%b%c%b" % (len(name), name, len(value), value) for name, value in fields.items()
    )


class GrpcConnection(Connection):
    """A connection that reports each finished call with the status 200 and its message."""

    alpn = "h2"
    _stream = -1
    _message = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        window = _frame(_WINDOW_UPDATE, 0, 0, _WINDOW.to_bytes(4))
        super().send(_PREFACE + _frame(_SETTINGS, 0, 0) + window)

    def send(self, request: bytes, authorization: bytes = b"") -> None:
        """Start a request of `call` on a new stream, with etcd's token if there is one."""
        path, _, body = request.partition(b" ")
        self._stream, self._message = self._stream + 2, b""
        headers = _frame(_HEADERS, _END_HEADERS, self._stream, _headers(path, authorization))
        super().send(headers + _frame(_DATA, _END_STREAM, self._stream, body))

    def data_received(self, data: bytes) -> None:
        data = self._buffer + data
        while len(data) >= _HEAD.size:
            length_and_kind, flags, _ = _HEAD.unpack_from(data)
            end = _HEAD.size + (length_and_kind >> 8)
            if len(data) < end:
                break
            self._on_frame(length_and_kind & 0xFF, flags, data[_HEAD.size : end])
            data = data[end:]
        self._buffer = data

    def _on_frame(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == _DATA:
            self._message += payload
        elif kind == _HEADERS and flags & _END_STREAM:
            self._on_response(200, self._message)
        elif kind in (_SETTINGS, _PING) and not flags & _ACK:
            super().send(_frame(kind, _ACK, 0, payload if kind == _PING else b""))
        elif kind in (_RST_STREAM, _GOAWAY):
            self._lose("the server cancelled a gRPC call")
