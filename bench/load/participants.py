"""Saga participants that accept every step at once, with very low overhead."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import cast

STEPS = ("stock", "payment", "shipping")
_HEAD = re.compile(rb"\r\ncontent-length:[ \t]*(\d+).*?\r\n\r\n", re.IGNORECASE | re.DOTALL)
_ACCEPTED = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"


class _Participant(asyncio.Protocol):
    """A keep-alive connection from the leader, with one request in flight at a time."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._request = b""

    def data_received(self, data: bytes) -> None:
        self._request += data
        head = _HEAD.search(self._request)
        if head is not None and len(self._request) >= head.end() + int(head[1]):
            self._request = b""
            self._transport.write(_ACCEPTED)


@asynccontextmanager
async def participants(host: str) -> AsyncIterator[dict[str, str]]:
    """Serve the participants on a free port, and yield the URL of each step."""
    server = await asyncio.get_running_loop().create_server(_Participant, host, 0)
    port = server.sockets[0].getsockname()[1]
    try:
        yield {step: f"http://{host}:{port}/{step}" for step in STEPS}
    finally:
        server.close()  # without `wait_closed`, which would wait for the leader to disconnect
