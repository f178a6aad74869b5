"""A connection without a socket, for exact control over bytes and how they are split."""

import asyncio
import re
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from aiohttp.web import RequestHandler

from raftcoord.commands import AcquireLock, AnyCommand, Envelope, OpenSession, encode
from tests.server.harness import House, opened

_QUIET = 12
"""Loop iterations without a change after which the server counts as idle. The longest code path of
a request has 5.
"""
_DATE = re.compile(rb"\r\nDate: [^\r]*GMT\r\n")

Step = bytes | tuple[bytes, ...] | Callable[[House], None]
"""Bytes from the client, several chunks that arrive together, or an event in the server."""


class Wire(asyncio.Transport):
    """The server's transport of a connection.

    Attributes:
        written: everything that the server wrote.
        paused: whether the server has paused reading.
    """

    def __init__(self, house: House) -> None:
        super().__init__()
        self.written = bytearray()
        self.writes = 0
        self.closing = False
        self.paused = False
        self.failures: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: self.failures.append(context)
        )
        self.protocol: RequestHandler = house.manager()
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

    def get_write_buffer_size(self) -> int:
        return 0

    def pause_reading(self) -> None:
        assert not self.closing
        self.paused = True

    def resume_reading(self) -> None:
        assert not self.closing
        self.paused = False


class Record(NamedTuple):
    """The observable results of a scenario. `handled` counts the requests on the fast path."""

    answers: bytes
    writes: int
    closed: bool
    entries: list[bytes]
    after: list[bytes]
    digest: int
    taken: int

    def seen(self) -> tuple[Any, ...]:
        """Return the results that must not depend on the path."""
        return self[:-1]


async def quiet(house: House, wire: Wire) -> None:
    """Run the event loop until the server is idle, and assert that no callback failed."""
    still, last = 0, None
    while still < _QUIET:
        await asyncio.sleep(0)
        now = (len(wire.written), wire.closing, house.node.applied, house.node.proposed)
        still = still + 1 if now == last else 0
        last = now
    assert not wire.failures, wire.failures


def furnished() -> House:
    """Return a server on which "other" holds the lock "held" with token 1, and session 1 is
    open."""
    house = House()
    commands: list[AnyCommand] = [
        AcquireLock("held", "other", ttl=600_000),
        OpenSession(600_000),
    ]
    for number, command in enumerate(commands, 1):
        house.node.append(encode(Envelope("other", 1, number, 1, "", command)))
    house.node.entries.clear()
    return house


async def play(steps: Sequence[Step], *, hot: bool, house: House | None = None) -> Record:
    """Run the steps on one connection, letting the server idle after each, then disconnect."""
    house = house or furnished()
    manager = opened(house, hot=hot)
    house.gateway.acquires._behind = lambda: 0  # what is left of a lease is the same each time
    wire = Wire(house)
    for step in steps:
        if callable(step):
            step(house)
        else:
            for data in (step,) if isinstance(step, bytes) else step:
                wire.send(data)
        await quiet(house, wire)
    closed, entries = wire.closing, list(house.node.entries)
    wire.close()
    await quiet(house, wire)
    after = house.node.entries[len(entries) :]
    house.gateway.abort()
    await quiet(house, wire)
    assert manager._door._active == 0
    return Record(
        answers=_DATE.sub(b"\r\nDate: now\r\n", bytes(wire.written)),
        writes=wire.writes,
        closed=closed,
        entries=entries,
        after=after,
        digest=house.machine.digest(),
        taken=0 if manager.hot is None else manager.hot.taken,
    )


async def both(steps: Sequence[Step]) -> Record:
    """Run the steps with and without the fast path, and assert that the results are equal."""
    hot, long = await play(steps, hot=True), await play(steps, hot=False)
    assert hot.seen() == long.seen()
    assert long.taken == 0
    return hot
