"""Minimal gRPC connections for small calls over HTTP/2 (RFC 9113).

They do not decode response headers. A failed call has no message, so its body is empty. Flow
control needs little bookkeeping: one small request fits into the server's initial windows, and the
client's window lasts for 2 GiB of responses.
"""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from functools import cache
from struct import Struct

from bench.load.wire import Connection

_HEAD = Struct(">IBI")
"""Header of a frame: length and type together, flags, and stream (§4.1)."""
_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _GOAWAY, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
_END_STREAM, _ACK, _END_HEADERS = 1, 1, 4
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_WINDOW = (1 << 31) - (1 << 16)
_INITIAL_WINDOW = 65_535


def field(number: int, value: int | bytes) -> bytes:
    """Encode one field of a Protocol Buffers message."""
    if isinstance(value, int):
        return _varint(number << 3) + _varint(value)
    return _varint(number << 3 | 2) + _varint(len(value)) + value


def _varint(number: int) -> bytes:
    return b"%c" % number if number < 128 else b"%c%b" % (number & 127 | 128, _varint(number >> 7))


def first_varint(data: bytes) -> int:
    """Decode the number with which `data` begins."""
    return data[0] if data[0] < 128 else data[0] & 127 | first_varint(data[1:]) << 7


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
            length_and_kind, flags, stream = _HEAD.unpack_from(data)
            end = _HEAD.size + (length_and_kind >> 8)
            if len(data) < end:
                break
            self._on_frame(length_and_kind & 0xFF, flags, stream, data[_HEAD.size : end])
            data = data[end:]
        self._buffer = data

    def _on_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == _DATA:
            self._message += payload
        elif kind == _HEADERS and flags & _END_STREAM:
            self._on_response(200, self._message)
        elif kind in (_SETTINGS, _PING) and not flags & _ACK:
            super().send(_frame(kind, _ACK, 0, payload if kind == _PING else b""))
        elif kind in (_RST_STREAM, _GOAWAY):
            self._lose("the server cancelled a gRPC call")


class SharedGrpcConnection(GrpcConnection):
    """A connection with many calls at once. Each results in its message; empty if it has failed."""

    def __init__(self) -> None:
        super().__init__(lambda status, body: None, lambda reason: self._fail_all())
        self._waiting: dict[int, asyncio.Future[bytes]] = {}
        self._bodies: dict[int, bytes] = {}
        self._kept = 0  # the stream of `exchange`; 0 if there is none
        self._window = _INITIAL_WINDOW
        self._unsent: deque[tuple[int, bytes]] = deque()  # each with the window that it needs

    @property
    def is_open(self) -> bool:
        return self._transport is not None

    async def connect(self, address: tuple[str, int], tls: ssl.SSLContext | None) -> None:
        """Open the connection. Raises OSError."""
        await asyncio.get_running_loop().create_connection(lambda: self, *address, ssl=tls)

    def call(self, request: bytes) -> asyncio.Future[bytes]:
        """Start a unary call, given a request of the function `call`."""
        path, _, body = request.partition(b" ")
        return self._send_message(self._open_stream(path), _END_STREAM, body)

    def exchange(self, request: bytes) -> asyncio.Future[bytes]:
        """Send a message on the one streaming call, which stays open, and return its response."""
        path, _, body = request.partition(b" ")
        self._kept = self._kept or self._open_stream(path)
        return self._send_message(self._kept, 0, body)

    def _open_stream(self, path: bytes) -> int:
        self._stream += 2
        self._unsent.append((0, _frame(_HEADERS, _END_HEADERS, self._stream, _headers(path, b""))))
        return self._stream

    def _send_message(self, stream: int, flags: int, body: bytes) -> asyncio.Future[bytes]:
        response = self._waiting[stream] = asyncio.get_running_loop().create_future()
        self._unsent.append((len(body), _frame(_DATA, flags, stream, body)))
        self._flush()
        if not self.is_open:
            self._fail_all()
        return response

    def _flush(self) -> None:
        frames = []
        while self._unsent and self._unsent[0][0] <= self._window:
            size, frame = self._unsent.popleft()
            self._window -= size
            frames.append(frame)
        Connection.send(self, b"".join(frames))

    def _on_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == _DATA:
            body = self._bodies[stream] = self._bodies.get(stream, b"") + payload
            if stream == self._kept and len(body) >= 5 + int.from_bytes(body[1:5]):
                self._respond(stream)
        elif kind == _RST_STREAM or (kind == _HEADERS and flags & _END_STREAM):
            self._respond(stream)
            if stream == self._kept:
                self._kept = 0
        elif kind == _WINDOW_UPDATE and not stream:
            self._window += int.from_bytes(payload)
            self._flush()
        else:
            super()._on_frame(kind, flags, stream, payload)

    def _respond(self, stream: int) -> None:
        response, body = self._waiting.pop(stream, None), self._bodies.pop(stream, b"")
        if response is not None and not response.done():
            response.set_result(body)

    def _fail_all(self) -> None:
        for stream in list(self._waiting):
            self._respond(stream)
