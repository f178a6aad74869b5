"""Opening a watch on a ring or on one of its members."""

import asyncio

from tests.server.harness import TIMEOUT, Harness
from tests.server.routes.watch_helpers import Watcher

RING = "/v1/rings/r"


async def watching(server: Harness, member: str | None = None) -> Watcher:
    connection = await server.connect()
    connection.send("GET", f"{RING}/members/{member}/watch" if member else f"{RING}/watch")
    async with asyncio.timeout(TIMEOUT):
        assert (await connection.reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200 ")
    return Watcher(connection)
