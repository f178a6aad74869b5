"""Raw HTTP requests, a server with an in-memory connection, and a stream client."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from bench.stream_client import StreamClient
from tests.server.connections.wire import Wire, seeded_server
from tests.server.harness import TIMEOUT, Harness, opened


def message(method: str, target: str, body: Any = None) -> bytes:
    data = b"" if body is None else json.dumps(body).encode()
    head = f"{method} {target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(data)}\r\n\r\n"
    return head.encode() + data


LIVE = message("GET", "/livez")
PUT = message("PUT", "/v1/keys/a", {"value": 1})


def handled(server: Harness) -> int:
    assert server.http_server.heads is not None
    return server.http_server.heads.served


def wired(**options: Any) -> tuple[Harness, Wire]:
    server = seeded_server()
    opened(server, fast_path=True, **options)
    return server, Wire(server)


@asynccontextmanager
async def streaming(server: Harness) -> AsyncIterator[StreamClient]:
    client = await StreamClient.connect(f"127.0.0.1:{server.port}")
    try:
        async with asyncio.timeout(TIMEOUT * 2):
            yield client
    finally:
        await client.close()
