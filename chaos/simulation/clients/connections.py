"""Client side of a direct or HTTP connection, with one request in flight at a time.

If the connection breaks after the first byte is sent, the request's outcome is unknown.
"""

from __future__ import annotations

import asyncio
from abc import abstractmethod
from typing import cast

from chaos.simulation.clients.direct import frame, split_response
from chaos.workloads.driver.requests import Request
from chaos.workloads.driver.responses import ObservedResult, parse_events, parse_response

_END = b"\r\n\r\n"


class Connection(asyncio.Protocol):
    """A client connection. `open` is true while it can be reused."""

    def __init__(self, port: int) -> None:
        self.open = True
        self._port = port
        self._buffer = b""
        self._waiting: asyncio.Future[ObservedResult] | None = None
        self._transport: asyncio.Transport | None = None

    async def send(self, request: Request, timeout: float) -> ObservedResult:
        """Send a request and return the response; disconnect if none arrives in time."""
        loop = asyncio.get_running_loop()
        waiting: asyncio.Future[ObservedResult] = loop.create_future()
        self._waiting = waiting
        timer = loop.call_later(timeout, self._time_out, timeout)
        assert self._transport is not None
        self._transport.write(self._encode(request))
        try:
            return await waiting
        finally:
            timer.cancel()
            self._waiting = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        response = self._parse(self._buffer)
        if response is not None:
            self._buffer = b""
            self._complete(response)

    def connection_lost(self, exc: Exception | None) -> None:
        self.open = False
        why = "the connection was closed" if exc is None else f"{type(exc).__name__}: {exc}"
        self._complete(self._cut_off(why))

    def close(self) -> None:
        self.open = False
        if self._transport is not None:
            self._transport.close()

    def _time_out(self, timeout: float) -> None:
        self.close()
        self._complete(self._cut_off(f"no answer within {timeout:.3f} s"))

    def _cut_off(self, why: str) -> ObservedResult:
        """Return the result of a request whose connection has ended."""
        return ObservedResult("unknown", why=why)

    def _complete(self, response: ObservedResult) -> None:
        if self._waiting is not None and not self._waiting.done():
            self._waiting.set_result(response)

    @abstractmethod
    def _encode(self, request: Request) -> bytes:
        """Encode a request."""

    @abstractmethod
    def _parse(self, buffer: bytes) -> ObservedResult | None:
        """Parse the response, or return None if it is incomplete."""


class DirectConnection(Connection):
    """A connection that uses the direct protocol of `chaos.simulation.clients.direct`."""

    def _encode(self, request: Request) -> bytes:
        optional: tuple[object, ...] = () if request.key is None else (request.key,)
        if request.conditions or request.listen:
            optional = (request.key, request.conditions, request.listen)
        return frame((request.method, request.path, request.body, *optional))

    def _parse(self, buffer: bytes) -> ObservedResult | None:
        answer = split_response(buffer)
        if answer is None:
            return None
        status, revision, body = answer
        return parse_response(status, str(revision), body)


class HttpConnection(Connection):
    """A keep-alive HTTP/1.1 connection (RFC 9112)."""

    _listens = False

    async def send(self, request: Request, timeout: float) -> ObservedResult:
        self._listens = request.listen > 0
        return await super().send(request, request.listen or timeout)

    def _has_events(self) -> bool:
        return self._listens and self._buffer.startswith(b"HTTP/1.1 200")

    def _cut_off(self, why: str) -> ObservedResult:
        if self._has_events():
            return parse_events(self._buffer.partition(_END)[2])
        return super()._cut_off(why)

    def _encode(self, request: Request) -> bytes:
        content = "".join(f"{name}: {text}\r\n" for name, text in request.headers.items())
        head = (
            f"{request.method} {request.path} HTTP/1.1\r\nHost: 127.0.0.1:{self._port}\r\n"
            f"{content}Content-Length: {len(request.body)}\r\n\r\n"
        )
        return head.encode() + request.body

    def _parse(self, buffer: bytes) -> ObservedResult | None:
        end = buffer.find(_END)
        if end < 0 or self._has_events():
            return None
        first, *lines = buffer[:end].decode("latin-1").split("\r\n")
        fields = {
            name.lower(): value.strip() for name, _, value in (x.partition(":") for x in lines)
        }
        begin = end + len(_END)
        size = int(fields.get("content-length", "0"))
        if len(buffer) < begin + size:
            return None
        if fields.get("connection", "").lower() == "close":
            self.close()
        status = int(first.split(" ")[1])
        return parse_response(
            status, fields.get("raftcoord-revision"), buffer[begin : begin + size]
        )
