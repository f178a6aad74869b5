"""An in-process server, and an HTTP client that sends exactly what a test specifies."""

import asyncio
import functools
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

import msgspec

from raftcoord.commands import LEVELS, Batch, Envelope, decode
from raftcoord.machine import Machine, levels
from raftcoord.server.connections.listener import bind
from raftcoord.server.connections.server import HttpServer
from raftcoord.server.operations.leader.duties import features
from raftcoord.server.saga_callbacks.urls import AllowList
from tests.server import contract
from tests.server.controlled import ControlledServer

TIMEOUT = 60.0
"""Seconds that a test waits for an expected event."""
LEVEL = LEVELS.highest
"""Default feature level of a server: the one that a new cluster soon reaches."""


class Reply(NamedTuple):
    """An HTTP response. Header names are in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)

    def msgpack(self) -> Any:
        return msgspec.msgpack.decode(self.body)


class Connection:
    """A client connection to the server."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    async def request(
        self, method: str, target: str, body: Any = None, headers: dict[str, str] | None = None
    ) -> Reply:
        """Send a request and read its response. A body other than bytes is sent as JSON."""
        self.send(method, target, body, headers)
        return await self.read_response(method)

    def send(
        self, method: str, target: str, body: Any = None, headers: dict[str, str] | None = None
    ) -> None:
        lines = {"Host": "127.0.0.1"}
        data = b""
        if body is not None:
            data = body if isinstance(body, bytes) else json.dumps(body).encode()
            if not isinstance(body, bytes):
                lines["Content-Type"] = "application/json"
            lines["Content-Length"] = str(len(data))
        lines.update(headers or {})
        head = [f"{method} {target} HTTP/1.1", *(f"{key}: {text}" for key, text in lines.items())]
        self.writer.write("\r\n".join(head).encode() + b"\r\n\r\n" + data)

    async def read_response(self, method: str = "GET") -> Reply:
        async with asyncio.timeout(TIMEOUT):
            head = await self.reader.readuntil(b"\r\n\r\n")
            status, *lines = head.decode("latin-1").split("\r\n")
            pairs = [line.split(":", 1) for line in lines if line]
            headers = {name.lower(): value.strip() for name, value in pairs}
            size = int(headers.get("content-length", 0))
            bodyless = method == "HEAD" or " 304 " in status
            body = b"" if bodyless else await self.reader.readexactly(size)
        return Reply(int(status.split(" ")[1]), headers, body)

    def close(self) -> None:
        self.writer.transport.abort()


def start_at(machine: Machine, level: int) -> None:
    """Set a feature level without a log entry, so that revisions count only a test's requests."""
    levels.raise_level(machine._store, level)
    machine._store.commit()


class Harness(ControlledServer):
    """An in-memory server with methods that send requests to it.

    Args:
        level: feature level to start at; defaults to `LEVEL`.
    """

    def __init__(self, *, level: int | None = None, **gateway: Any) -> None:
        super().__init__(**gateway)
        start_at(self.machine, level or LEVEL)

    def allow(self, *urls: str) -> None:
        """Set the permitted callback URLs."""
        object.__setattr__(self.context, "callbacks", AllowList(urls))

    # Internal progress that tests wait for, and that no response shows. Tests use these names, so
    # that a refactoring of the server changes only this place.

    @property
    def open_connections(self) -> int:
        return self.http_server.admission.regular

    @property
    def active_requests(self) -> int:
        return self.http_server.app._active

    @property
    def pending_reads(self) -> int:
        """Number of linearizable reads that count against the node's limit."""
        return self.gateway.reads._in_flight

    @property
    def lingering_acquires(self) -> int:
        """Number of acquires that outlive their connection, because the client may retry."""
        return len(self.gateway.acquires._lingering)

    @property
    def awaited_revisions(self) -> int:
        """Number of future revisions that reads wait for."""
        return len(self.gateway.reads._reaching)

    def has_queued_acquire(self) -> bool:
        """Return whether the gateway knows that one of its acquires waits in a lock's queue."""
        return any(wait.queued for wait in self.gateway.acquires._waits.values())

    async def connect(self) -> Connection:
        return Connection(*await asyncio.open_connection("127.0.0.1", self.port))

    async def request(
        self, method: str, target: str, body: Any = None, headers: dict[str, str] | None = None
    ) -> Reply:
        """Send one request on a new connection and validate the response against its schema."""
        connection = await self.connect()
        try:
            reply = await connection.request(method, target, body, headers)
        finally:
            connection.close()
        contract.check(method, target, reply)
        return reply

    async def get(self, target: str, headers: dict[str, str] | None = None) -> Reply:
        return await self.request("GET", target, None, headers)

    async def post(self, target: str, body: Any = None) -> Reply:
        return await self.request("POST", target, body)

    async def put(self, target: str, body: Any = None) -> Reply:
        return await self.request("PUT", target, body)

    async def delete(self, target: str) -> Reply:
        return await self.request("DELETE", target)

    async def acquire(self, name: str, owner: str, **fields: Any) -> Reply:
        body = {"owner": owner, "ttl": 30, **fields}
        return await self.post(f"/v1/locks/{name}/acquire", body)


def sent(entries: list[bytes]) -> list[Envelope]:
    """Return the commands in these entries, each as if it were an entry of its own."""
    found = []
    for envelope in map(decode, entries):
        command = envelope.command
        if isinstance(command, Batch):
            found += envelope.split()
        else:
            found.append(envelope)
    return found


def raise_level(server: Harness) -> None:
    """Raise a server that started lower to the highest feature level, as an upgrade does."""
    server.node.append(features(LEVELS).raising(LEVELS.highest))


def reject_ordinary_requests(server: Harness) -> None:
    """Let the start queue act as if it were full."""
    server.context.starts.admit = lambda: False
    server.context.starts.enter = lambda *_: None


FAST_PATH = True
"""Whether simple requests bypass aiohttp's parser by default."""


def opened(
    server: Harness,
    *,
    simple_protocol: bool = True,
    connections: int = 1_000,
    fast_path: bool | None = None,
) -> HttpServer:
    """Start the server without listening on a port. `fast_path` defaults to `FAST_PATH`."""
    return server.open(
        simple_protocol=simple_protocol,
        connections=connections,
        fast_path=FAST_PATH if fast_path is None else fast_path,
    )


@asynccontextmanager
async def served(
    *,
    simple_protocol: bool = True,
    connections: int = 1_000,
    server: Harness | None = None,
    host: str = "127.0.0.1",
    level: int | None = None,
    **gateway: int,
) -> AsyncIterator[Harness]:
    """Run a server on a free port of the address `host`."""
    server = server or Harness(level=level, **gateway)
    manager = opened(server, simple_protocol=simple_protocol, connections=connections)
    acceptor = await asyncio.get_running_loop().create_server(manager, sock=bind(host, 0))
    server.port = acceptor.sockets[0].getsockname()[1]
    try:
        yield server
    finally:
        acceptor.close()
        await manager.shutdown(0.1)
        server.gateway.abort()


def in_loop(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Wrap an asynchronous test so that pytest can run it."""

    @functools.wraps(test)
    def run(*args: Any, **kwargs: Any) -> None:
        asyncio.run(test(*args, **kwargs))  # type: ignore[arg-type]

    return run


async def until(condition: Callable[[], object]) -> None:
    """Run the event loop until the condition holds."""
    async with asyncio.timeout(TIMEOUT):
        while not condition():
            await asyncio.sleep(0.001)
