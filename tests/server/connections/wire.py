"""A connection without a socket, for exact control over bytes and how they are split."""

import asyncio
import re
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from aiohttp.web import RequestHandler

from raftcoord.commands import AcquireLock, AnyCommand, Envelope, OpenSession, encode
from tests.server.harness import Harness, opened

_QUIET = 12
"""Loop iterations without a change after which the server counts as idle. The longest code path of
a request has 5.
"""
_DATE = re.compile(rb"\r\nDate: [^\r]*GMT\r\n")

Step = bytes | tuple[bytes, ...] | Callable[[Harness], None]
"""Bytes from the client, several chunks that arrive together, or an event in the server."""


class Wire(asyncio.Transport):
    """The server's transport of a connection.

    Attributes:
        written: everything that the server wrote.
        paused: whether the server has paused reading.
    """

    def __init__(self, server: Harness) -> None:
        super().__init__()
        self.written = bytearray()
        self.writes = 0
        self.closing = False
        self.paused = False
        self.failures: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: self.failures.append(context)
        )
        self.protocol: RequestHandler = server.http_server()
        self.protocol.connection_made(self)

    def send(self, data: bytes) -> None:
        """Deliver bytes from the client, unless the connection is closed."""
        if not self.closing:
            self.protocol.data_received(data)

    def write(self, data: Any) -> None:
        assert not self.closing, "written to a closed connection"
        self.written += data
        self.writes += 1

    def is_closing(self) -> bool:
        return self.closing

    def close(self) -> None:
        if not self.closing:
            self.closing = True
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, None)

    def abort(self) -> None:
        self.close()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return ("127.0.0.1", 8080) if name == "sockname" else default

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0

    def pause_reading(self) -> None:
        assert not self.closing
        self.paused = True

    def resume_reading(self) -> None:
        assert not self.closing
        self.paused = False


class Record(NamedTuple):
    """The observable results of a scenario. `handled` counts the requests that bypassed aiohttp."""

    responses: bytes
    writes: int
    closed: bool
    entries: list[bytes]
    after: list[bytes]
    digest: int
    handled: int

    def observable(self) -> tuple[Any, ...]:
        """Return the results that must not depend on the path."""
        return self[:-1]


async def run_until_idle(server: Harness, wire: Wire) -> None:
    """Run the event loop until the server is idle, and assert that no callback failed."""
    still, last = 0, None
    while still < _QUIET:
        await asyncio.sleep(0)
        now = (len(wire.written), wire.closing, server.node.applied, server.node.proposed)
        is_lingering = any(server.gateway.submissions._gathered)
        still = still + 1 if now == last and not is_lingering else 0
        last = now
    assert not wire.failures, wire.failures


def seeded_server() -> Harness:
    """Return a server on which "other" holds the lock "held" with token 1, and session 1 is
    open."""
    server = Harness()
    commands: list[AnyCommand] = [
        AcquireLock("held", "other", ttl=600_000),
        OpenSession(600_000),
    ]
    for number, command in enumerate(commands, 1):
        server.node.append(encode(Envelope("other", 1, number, 1, "", command)))
    server.node.entries.clear()
    return server


async def run_scenario(
    steps: Sequence[Step], *, fast_path: bool, server: Harness | None = None
) -> Record:
    """Run the steps on one connection, letting the server idle after each, then disconnect."""
    server = server or seeded_server()
    manager = opened(server, fast_path=fast_path)
    server.gateway.acquires._clock_lag = lambda: 0  # makes remaining lease times reproducible
    wire = Wire(server)
    for step in steps:
        if callable(step):
            step(server)
        else:
            for data in (step,) if isinstance(step, bytes) else step:
                wire.send(data)
        await run_until_idle(server, wire)
    closed, entries = wire.closing, list(server.node.entries)
    wire.close()
    await run_until_idle(server, wire)
    after = server.node.entries[len(entries) :]
    server.gateway.abort()
    await run_until_idle(server, wire)
    assert server.active_requests == 0
    return Record(
        responses=_DATE.sub(b"\r\nDate: now\r\n", bytes(wire.written)),
        writes=wire.writes,
        closed=closed,
        entries=entries,
        after=after,
        digest=server.machine.digest(),
        handled=0 if manager.heads is None else manager.heads.served,
    )


async def compare_paths(steps: Sequence[Step]) -> Record:
    """Run the steps with either parser, and assert that the results are equal."""
    fast, ordinary = (
        await run_scenario(steps, fast_path=True),
        await run_scenario(steps, fast_path=False),
    )
    assert fast.observable() == ordinary.observable()
    assert ordinary.handled == 0
    return fast
