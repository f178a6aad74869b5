"""A gRPC client for tests and benchmarks, which can also break the server's limits.

It shares the definitions of the messages with the server; `tests/contrib/etcd` has real clients.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any
from urllib.parse import unquote

from h2 import events
from h2.connection import H2Connection

from raftcoord.server.connections.http2 import HIGHEST_STREAM
from raftcoord.server.grpc.messages import decode, encode
from raftcoord.server.grpc.services import METHODS

TIMEOUT = 60.0
_PATHS = {path.rpartition("/")[2]: path for path in METHODS}


class Ended(Exception):
    """The end of a call. Its arguments are the code and the text; -1 if the connection ended."""


class _H2(H2Connection):
    has_shutdown_notice = False

    def _receive_goaway_frame(self, frame: Any) -> tuple[list[Any], list[events.Event]]:
        """Let open calls finish after a shutdown notice (RFC 9113 §6.8), which h2 would forbid."""
        if frame.last_stream_id != HIGHEST_STREAM:
            return super()._receive_goaway_frame(frame)
        self.has_shutdown_notice = True
        return [], []


class GrpcCall:
    """One call. The server gets flow-control window only while `receive` runs."""

    def __init__(self, client: GrpcClient, number: int, path: str) -> None:
        self.number = number
        self.unread = bytearray()
        self.status: Ended | None = None
        self._client = client
        self._path = path

    async def send(self, message: dict[str, Any] | bytes, *, end: bool = False) -> None:
        """Send a message, given by its fields or encoded."""
        if isinstance(message, dict):
            message = encode(METHODS[self._path].request, message)
        await self.write(len(message).to_bytes(5) + message, end=end)

    async def write(self, data: bytes, *, end: bool = False) -> None:
        """Send bytes as they are, until the server ends the call."""
        h2 = self._client.h2
        while data and self.status is None:
            if size := min(h2.local_flow_control_window(self.number), h2.max_outbound_frame_size):
                h2.send_data(self.number, data[:size])
                data = data[size:]
            else:
                await self._client.changed()
        if end and self.status is None:
            h2.end_stream(self.number)
        self._client.flush()

    async def receive(self) -> dict[str, Any]:
        """Return the fields of the next message. Raises Ended."""
        return decode(METHODS[self._path].response, await self.receive_encoded())

    async def receive_encoded(self) -> bytes:
        """Return the next message. Raises Ended."""
        return await self._read(int.from_bytes(await self._read(5)))

    async def _read(self, size: int) -> bytes:
        data = bytearray()
        while len(data) < size:
            if part := self.unread[: size - len(data)]:
                del self.unread[: len(part)]
                data += part
                self._client.h2.acknowledge_received_data(len(part), self.number)
            elif self.status is not None:
                raise self.status
            else:
                await self._client.changed()
        return bytes(data)

    def cancel(self) -> None:
        """Reset the stream."""
        self._client.h2.reset_stream(self.number)
        self._client.flush()


class GrpcClient(asyncio.Protocol):
    """One connection.

    Attributes:
        goaway: resolves to the text of the server's GOAWAY; None if it closes without one.
    """

    transport: asyncio.Transport

    def __init__(self, metadata: dict[str, str]) -> None:
        self.h2 = _H2()
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(1 << 30)
        self.goaway: asyncio.Future[str | None] = asyncio.get_running_loop().create_future()
        self._metadata = metadata
        self._calls: dict[int, GrpcCall] = {}
        self._changed = asyncio.Event()

    def open(self, method: str) -> GrpcCall:
        """Begin a call of a method such as "Put"."""
        number, path = self.h2.get_next_available_stream_id(), _PATHS.get(method, method)
        headers = {":method": "POST", ":scheme": "http", ":authority": "127.0.0.1", ":path": path}
        headers |= {"content-type": "application/grpc", **self._metadata}
        self.h2.send_headers(number, list(headers.items()))
        call = self._calls[number] = GrpcCall(self, number, path)
        return call

    async def start(self, method: str, message: dict[str, Any] | bytes) -> GrpcCall:
        """Begin a call with its only message."""
        call = self.open(method)
        await call.send(message, end=True)
        return call

    async def __call__(self, method: str, **fields: Any) -> dict[str, Any]:
        """Make a unary call. Raises Ended."""
        return await (await self.start(method, fields)).receive()

    def flush(self) -> None:
        """Write the frames that h2 has prepared."""
        if not self.transport.is_closing():
            self.transport.write(self.h2.data_to_send())

    async def changed(self) -> None:
        """Wait for the next data from the server."""
        self.flush()
        self._changed.clear()
        async with asyncio.timeout(TIMEOUT):
            await self._changed.wait()

    def data_received(self, data: bytes) -> None:
        for event in self.h2.receive_data(data):
            if isinstance(event, events.DataReceived):
                self._calls[event.stream_id].unread += event.data
            elif isinstance(event, events.ResponseReceived | events.TrailersReceived):
                if b"grpc-status" in (fields := dict(event.headers)):
                    text = unquote(fields.get(b"grpc-message", b""))
                    status = Ended(int(fields[b"grpc-status"]), text)
                    self._calls.pop(event.stream_id).status = status
            elif isinstance(event, events.ConnectionTerminated):
                self._ended((event.additional_data or b"").decode())
        self._changed.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self._ended(None)
        self._changed.set()

    def _ended(self, reason: str | None) -> None:
        with suppress(asyncio.InvalidStateError):
            self.goaway.set_result(reason)
        for call in self._calls.values():
            call.status = call.status or Ended(-1, reason)


@asynccontextmanager
async def connected(port: int, **metadata: str) -> AsyncIterator[GrpcClient]:
    """Connect to a port of this machine. Nothing is sent before the first call or `flush`."""
    client, loop = GrpcClient(metadata), asyncio.get_running_loop()
    client.transport, _ = await loop.create_connection(lambda: client, "127.0.0.1", port)
    try:
        yield client
    finally:
        client.transport.abort()
