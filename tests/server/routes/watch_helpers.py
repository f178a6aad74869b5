"""A reader of server-sent events, and functions that watch a lock and change it."""

import asyncio
import json
from typing import Any, NamedTuple

from tests.server.harness import TIMEOUT, Connection, Harness


class Message(NamedTuple):
    kind: str
    id: str
    data: Any


class Watcher:
    """A client that reads server-sent events like a browser."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.last = ""

    async def next(self) -> Message:
        async with asyncio.timeout(TIMEOUT):
            text = (await self.connection.reader.readuntil(b"\n\n")).decode()
        fields = dict(line.split(": ", 1) for line in text.splitlines() if line)
        self.last = fields.get("id", self.last)
        data = json.loads(fields["data"]) if "data" in fields else None
        return Message(fields.get("event", ""), self.last, data)

    async def paths(self, count: int) -> list[tuple[int, str, str]]:
        """Return the revision, kind and path of the next `count` events."""
        found: list[tuple[int, str, str]] = []
        while len(found) < count:
            message = await self.next()
            if message.data is not None:
                revision = message.data["revision"]
                assert message.id == f"test:{revision}"
                found += [(revision, item["kind"], item["path"]) for item in message.data["events"]]
        assert len(found) == count
        return found


async def watching(server: Harness, query: str = "", last: str | None = None) -> Watcher:
    connection = await server.connect()
    connection.send("GET", f"/v1/watch{query}", None, {"Last-Event-ID": last} if last else None)
    async with asyncio.timeout(TIMEOUT):
        head = (await connection.reader.readuntil(b"\r\n\r\n")).decode()
    assert head.startswith("HTTP/1.1 200 ")
    assert "Content-Type: text/event-stream\r\n" in head
    # Without it nginx holds events back until its buffer is full.
    assert "X-Accel-Buffering: no\r\n" in head
    watcher = Watcher(connection)
    await watcher.next()
    return watcher


async def cycle(server: Harness, name: str) -> None:
    token = (await server.acquire(name, "w")).json()["token"]
    await server.post(f"/v1/locks/{name}/release", {"owner": "w", "token": token})
