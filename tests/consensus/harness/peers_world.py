"""Real peer transports on loopback, and raw connections for sending arbitrary bytes to them."""

import asyncio
import inspect
import struct
import zlib
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

import msgpack
import pytest
from pysyncobj.node import Node

from raftcoord.consensus.environment import RealEnvironment
from raftcoord.consensus.transport.handshake import Dialer, Identity
from raftcoord.consensus.transport.transport import (
    PeerAddress,
    PeerConnection,
    PeerNode,
    PeerTransport,
)

HOST = "127.0.0.1"
SECRET = b"only members know this one......"
BOUND = 60.0
"""Seconds after which a wait fails the test."""


def on_each_loop(scenario: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Turn a coroutine that takes a `World` into a test on both asyncio's loop and uvloop.

    Any call of the loop's exception handler fails the test.
    """

    def test(loop_name: str, **arguments: Any) -> None:
        factory: Any = asyncio.new_event_loop
        if loop_name == "uvloop":
            factory = pytest.importorskip("uvloop").new_event_loop
        trouble: list[dict[str, Any]] = []

        async def whole() -> None:
            loop = asyncio.get_running_loop()
            loop.set_exception_handler(lambda _, context: trouble.append(context))
            world = World()
            try:
                await scenario(world, **arguments)
            finally:
                world.close()

        with asyncio.Runner(loop_factory=factory) as runner:
            runner.run(whole())
        assert trouble == []

    parameters = list(inspect.signature(scenario).parameters.values())[1:]
    loop_name = inspect.Parameter("loop_name", inspect.Parameter.KEYWORD_ONLY)
    test.__signature__ = inspect.Signature([*parameters, loop_name])  # type: ignore[attr-defined]
    test.__name__, test.__doc__ = scenario.__name__, scenario.__doc__
    test.__module__ = scenario.__module__
    test.pytestmark = getattr(scenario, "pytestmark", [])  # type: ignore[attr-defined]
    return pytest.mark.parametrize("loop_name", ["asyncio", "uvloop"])(test)


class World:
    """The peers of one test, and an event that is set on any of their callbacks."""

    def __init__(self) -> None:
        self.changed = asyncio.Event()
        self.peers: list[Peer] = []

    async def peer(self, name: str, **options: Any) -> "Peer":
        """Start a peer on its own port."""
        host, port = options.pop("host", HOST), options.pop("port", 0)
        peer = Peer(self, name, **options)
        self.peers.append(peer)
        await peer.net.listen(host, port)
        return peer

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait until the condition holds, for at most `BOUND` seconds."""
        async with asyncio.timeout(BOUND):
            while not condition():
                await self.changed.wait()
                self.changed.clear()

    def close(self) -> None:
        """Close all peers."""
        for peer in self.peers:
            peer.net.close()


class NotifyingTransport(PeerTransport):
    """Transport that also signals the events that Raft never sees."""

    changed: asyncio.Event

    def refused(self, connection: PeerConnection, reason: str) -> None:
        super().refused(connection, reason)
        self.changed.set()

    def _outgoing(self, node_id: str) -> PeerConnection:
        self.changed.set()
        return super()._outgoing(node_id)

    def lost(self, connection: PeerConnection) -> None:
        super().lost(connection)
        self.changed.set()


class Peer:
    """Transport with a list of its events: ("linked", id), ("lost", id), (id, message)."""

    def __init__(
        self,
        world: World,
        name: str,
        *,
        cluster: str = "blue",
        secret: bytes = SECRET,
        incarnation: int = 1,
        boot: int = 1,
        **options: Any,
    ) -> None:
        self.name = name
        self.events: list[tuple[Any, ...]] = []
        self.on_message: Callable[[], None] | None = None
        self._changed = world.changed
        self.net = NotifyingTransport(
            RealEnvironment(),
            cluster=cluster,
            node=name,
            incarnation=incarnation,
            boot=boot,
            secret=secret,
            on_wake=self._changed.set,
            **options,
        )
        self.net.changed = self._changed
        self.net.setOnMessageReceivedCallback(self._message)
        self.net.setOnNodeConnectedCallback(lambda node: self._record("linked", node))
        self.net.setOnNodeDisconnectedCallback(lambda node: self._record("lost", node))

    def _record(self, what: str, node: Node) -> None:
        assert isinstance(node, PeerNode)
        self.events.append((what, node.id))
        self._changed.set()

    def _message(self, node: Node, message: Any) -> None:
        assert isinstance(node, PeerNode)
        self.events.append((node.id, message))
        if self.on_message is not None:
            self.on_message()

    @property
    def address(self) -> PeerAddress:
        return PeerAddress(HOST, self.net.port)

    def received(self, name: str) -> list[Any]:
        """Return the messages received from a node."""
        return [message for source, message in self.events if source == name]

    def add_peers(self, *others: "Peer") -> None:
        """Add the other peers as members."""
        for other in others:
            self.net.add_peer(other.name, other.address)

    def send(self, name: str, *messages: Any) -> bool:
        """Send and flush."""
        sent = [self.net.send(PeerNode(name), message) for message in messages]
        self.net.flush()
        return all(sent)

    def refused(self) -> dict[str, int]:
        """Return the non-zero rejection counters by reason."""
        return {
            name.removeprefix("refused_"): value
            for name, value in self.net.counters.items()
            if name.startswith("refused_") and value
        }


class RawConnection:
    """A raw connection to a peer."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    @classmethod
    async def call(cls, peer: Peer, data: bytes = b"") -> "RawConnection":
        """Connect, and write data."""
        caller = cls(*await asyncio.open_connection(HOST, peer.net.port))
        caller.writer.write(data)
        return caller

    @classmethod
    async def member(cls, peer: Peer, name: str = "n9", **changes: Any) -> "RawConnection":
        """Connect and pass the handshake as a member. `heard` receives all bytes sent."""
        heard = changes.get("heard", lambda _: None)
        caller = await cls.call(peer)
        identity = Identity(
            changes.get("cluster", "blue"),
            name,
            changes.get("incarnation", 1),
            changes.get("boot", 1),
        )
        dialer = Dialer(
            identity, changes.get("secret", SECRET), RealEnvironment().random_bytes, peer.name
        )
        said = dialer.open()
        while True:
            heard(said)
            caller.writer.write(said)
            if dialer.peer is not None:
                return caller
            said = dialer.receive(await caller.read(dialer.want))

    async def read(self, size: int) -> bytes:
        """Read exactly `size` bytes."""
        async with asyncio.timeout(BOUND):
            return await self.reader.readexactly(size)

    async def closed(self) -> bytes:
        """Wait until the peer closes the connection and return the bytes it sent."""
        got = b""
        async with asyncio.timeout(BOUND):
            try:
                while data := await self.reader.read(1 << 16):
                    got += data
            except ConnectionError:
                pass
        self.writer.close()
        return got


Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Coroutine[Any, Any, None]]


@asynccontextmanager
async def rogue(world: World, handler: Handler) -> AsyncIterator[PeerAddress]:
    """Run a listener that is not a member. On exit, close the world's peers first."""
    tasks: list[asyncio.Task[None]] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError, asyncio.IncompleteReadError):
            await handler(reader, writer)
        writer.close()
        world.changed.set()

    def take(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.append(asyncio.create_task(serve(reader, writer)))

    server = await asyncio.start_server(take, HOST, 0)
    try:
        yield PeerAddress(HOST, server.sockets[0].getsockname()[1])
    finally:
        world.close()
        server.close()
        async with asyncio.timeout(BOUND):
            await asyncio.gather(*tasks)


def frame(*messages: Any) -> bytes:
    """Build a frame independently of `FrameWriter`."""
    body = msgpack.packb(list(messages))
    size = struct.pack("!I", len(body))
    return size + struct.pack("!II", zlib.crc32(size), zlib.crc32(body)) + body
