"""A minimal client for `/v1/stream`. The requests of one loop iteration share a frame."""

import asyncio
from collections.abc import Callable
from typing import Any, NamedTuple

import aiohttp
import msgspec

_encode = msgspec.msgpack.Encoder().encode
MORE = 100


class Reply(NamedTuple):
    """A response on the stream."""

    status: int
    revision: int
    value: Any


class StreamClient:
    """One stream connection. The event `closed` is set when it ends."""

    def __init__(self, session: aiohttp.ClientSession, socket: aiohttp.ClientWebSocketResponse):
        self._session = session
        self.socket = socket
        self.closed = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._next = 0
        self._asked: dict[int, Callable[[Reply], None]] = {}
        self._rows: list[tuple[Any, ...]] = []
        self._ready = asyncio.Event()
        self._tasks = [self._loop.create_task(part()) for part in (self._read, self._write)]

    @classmethod
    async def connect(cls, address: str) -> "StreamClient":
        """Connect to host:port."""
        session = aiohttp.ClientSession()
        try:
            url = f"http://{address}/v1/stream"
            return cls(session, await session.ws_connect(url, compress=0, max_msg_size=0))
        except BaseException:
            await session.close()
            raise

    def send(self, on_reply: Callable[[Reply], None], *request: Any) -> int:
        """Send a request (method, target, optional body and headers) and return its id.

        `on_reply` is called with each response.
        """
        self._next += 1
        self._asked[self._next] = on_reply
        self.put(self._next, *request)
        return self._next

    def put(self, *row: Any) -> None:
        """Add a raw row to the next frame."""
        self._rows.append(row)
        self._ready.set()

    async def ask(self, *request: Any) -> Reply:
        """Send a request and wait for its response."""
        future: asyncio.Future[Reply] = self._loop.create_future()
        self.send(lambda reply: None if future.done() else future.set_result(reply), *request)
        return await future

    async def _write(self) -> None:
        while True:
            await self._ready.wait()
            self._ready.clear()
            rows, self._rows = self._rows, []
            await self.socket.send_bytes(_encode(rows))

    async def _read(self) -> None:
        try:
            async for message in self.socket:
                for number, status, revision, value, *_ in msgspec.msgpack.decode(message.data):
                    on_reply = self._asked[number] if status == MORE else self._asked.pop(number)
                    on_reply(Reply(status, revision, value))
        finally:
            self.closed.set()

    async def close(self) -> None:
        """Close the connection."""
        for task in self._tasks:
            task.cancel()
        await self.socket.close()
        await self._session.close()
