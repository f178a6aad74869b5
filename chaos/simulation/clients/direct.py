"""Direct protocol: reaches the server's routes, handlers and gateway without HTTP.

A connection carries one request at a time. A frame is a four-byte length followed by MessagePack:
a `_RequestFrame` for a request, [status, revision, body] for a response. As with HTTP, closing the
connection cancels the handler.
"""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from typing import Any, cast

import msgspec
from multidict import CIMultiDict

from raftcoord.errors import RaftcoordError
from raftcoord.server.connections.dispatch import HttpApp
from raftcoord.server.handling.encoded import to_json
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response

LISTEN = 0.5
MANY_REVISIONS = -1
"""Placeholder revision for a watch response, which covers many revisions."""
_encode = msgspec.msgpack.Encoder().encode
_decode_answer = msgspec.msgpack.Decoder(tuple[int, int, bytes]).decode
_NO_BODY = frozenset((204, 304))


class _RequestFrame(msgspec.Struct, array_like=True):
    method: str
    target: str
    body: bytes
    key: str | None = None
    conditions: dict[str, str] = {}
    listen: float = 0.0


_decode = msgspec.msgpack.Decoder(_RequestFrame).decode


def frame(value: Any) -> bytes:
    """Encode a value as a frame."""
    data = _encode(value)
    return len(data).to_bytes(4, "big") + data


def unframe(buffer: bytes) -> bytes | None:
    """Return the payload of the buffer's first frame, or None if it is incomplete."""
    end = 4 + int.from_bytes(buffer[:4], "big")
    return buffer[4:end] if len(buffer) >= max(end, 4) else None


def split_response(buffer: bytes) -> tuple[int, int, bytes] | None:
    """Return (status, revision, body), or None if the response is incomplete."""
    data = unframe(buffer)
    return None if data is None else _decode_answer(data)


class DirectServer(asyncio.Protocol):
    """Server side of a direct connection."""

    def __init__(self, app: HttpApp) -> None:
        self._app = app
        self._buffer = b""
        self._task: asyncio.Task[None] | None = None
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        request = unframe(self._buffer)
        if request is not None:
            self._buffer = b""
            self._task = asyncio.get_running_loop().create_task(self._serve(_decode(request)))

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        if self._task is not None:
            self._task.cancel()

    async def _serve(self, incoming: _RequestFrame) -> None:
        app = self._app
        app.request_started()
        try:
            response = await _handle(app, incoming)
            if response.messages is not None and incoming.listen:
                response = await _collect(response, incoming.listen)
            elif response.messages is not None:
                response = await _listen(response)
        finally:
            app.request_finished()
            self._task = None
        data = b"" if response.status in _NO_BODY else to_json(response.value)
        if self._transport is not None:
            revision = response.revision or app.revision()
            self._transport.write(frame((response.status, revision, data)))


async def _listen(response: Response) -> Response:
    """Collect the events of a watch for `LISTEN` seconds into one response.

    The response covers the revisions after `since`, up to and including `seen`.
    """
    since = seen = response.revision
    events: list[Any] = []
    try:
        async with asyncio.timeout(LISTEN):
            while True:
                for kind, place, value in await response.messages.next():
                    seen = int(place.rpartition(":")[2])
                    if kind == "resync":
                        since, events = seen, []
                    elif value is not None:
                        events.append(value)
    except (TimeoutError, RaftcoordError):
        pass  # return the events received so far
    finally:
        response.messages.close()
    return Response({"since": since, "seen": seen, "told": events}, MANY_REVISIONS)


async def _collect(response: Response, seconds: float) -> Response:
    """Collect the unchanged messages of a watch for some time into one response."""
    messages = []
    with closing(response.messages), suppress(TimeoutError, RaftcoordError):
        async with asyncio.timeout(seconds):
            while True:
                for kind, place, value in await response.messages.next():
                    messages.append({"event": kind, "id": place, "data": value})
    return Response({"messages": messages}, MANY_REVISIONS)


async def _handle(app: HttpApp, incoming: _RequestFrame) -> Response:
    """Route and handle a request as `HttpApp` does."""
    headers = CIMultiDict(incoming.conditions)
    if incoming.key is not None:
        headers["Idempotency-Key"] = incoming.key
    request = Request(incoming.method, incoming.target, headers, data=incoming.body)
    try:
        return await app.resolve(request).handler(app.context, request)
    except asyncio.CancelledError:
        app.context.gateway.abandon(request.sent)
        raise
    except Exception as error:  # noqa: BLE001 - becomes an error response, as in HttpApp
        return app.error_response(error, request)
