"""Writing keys and watching their changes over HTTP."""

import asyncio

from tests.server.harness import TIMEOUT
from tests.server.routes.watch_helpers import Watcher


async def put(server, key, value=0, headers=None, **fields):
    return await server.request("PUT", f"/v1/keys/{key}", {"value": value, **fields}, headers)


async def watching(server, query="", **headers):
    connection = await server.connect()
    connection.send("GET", f"/v1/keys:watch?{query}", None, headers)
    async with asyncio.timeout(TIMEOUT):
        assert (await connection.reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200 ")
    return Watcher(connection)


async def next_event(watcher):
    """Return the next message that is not a heartbeat."""
    while (message := await watcher.next()).kind == "current":
        pass
    return message


async def changed_keys(watcher):
    return [change["key"] for change in (await next_event(watcher)).data["changes"]]
