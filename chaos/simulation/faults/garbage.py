"""Unexpected bytes: garbage from outsiders, corrupted segments and data of old connections."""

from __future__ import annotations

import asyncio
import struct
import zlib
from collections.abc import Callable, Iterator
from random import Random

from chaos.simulation.faults.context import FaultContext, FaultRegistry
from chaos.simulation.faults.processes import pause_process
from chaos.simulation.runtime.network import ADDRESS
from raftcoord.consensus.transport.handshake import Hello, Identity

FAULTS = FaultRegistry()

HOST = "stranger"
"""Name of the host that sends garbage."""

_Pieces = Iterator[bytes]


class GarbageSender(asyncio.Protocol):
    """A connection that writes its pieces one at a time and ignores all input.

    Args:
        pause: maximum seconds between two pieces.
        stays: keep the connection open afterwards.
    """

    def __init__(self, rng: Random, pieces: _Pieces, *, pause: float, stays: bool) -> None:
        self._rng = rng
        self._pieces = pieces
        self._pause = pause
        self._stays = stays
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._write()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None

    def _write(self) -> None:
        if self._transport is None:
            return
        piece = next(self._pieces, None)
        if piece is not None:
            self._transport.write(piece)
            wait = self._pause * self._rng.random()
            asyncio.get_running_loop().call_later(wait, self._write)
        elif not self._stays:
            self._transport.close()


def _split(rng: Random, data: bytes) -> _Pieces:
    """Yield the data, possibly truncated, in pieces of random size."""
    if rng.random() < 0.3:
        data = data[: rng.randrange(len(data) + 1)]
    while data:
        size = rng.randint(1, len(data))
        yield data[:size]
        data = data[size:]


def _noise(ctx: FaultContext, target: str, port: int) -> bytes:
    return ctx.rng.randbytes(ctx.rng.choice((1, 30, 300, 3000)))


def _hello(ctx: FaultContext, target: str, port: int) -> bytes:
    """Return a plausible hello followed by a random proof and random frames."""
    node = ctx.world.hosts[target].node
    cluster = "another" if node is None or ctx.rng.random() < 0.2 else node.settings.cluster
    name = ctx.rng.choice((*sorted(ctx.world.hosts), HOST))
    me = Identity(cluster, name, ctx.rng.randrange(3), ctx.rng.randrange(9))
    hello = bytearray(Hello.of(me, target, ctx.rng.randbytes(16)).pack())
    if ctx.rng.random() < 0.3:
        hello[ctx.rng.randrange(len(hello))] ^= 1 << ctx.rng.randrange(8)
    return bytes(hello) + ctx.rng.randbytes(32) + _frames(ctx, target, port)


def _frames(ctx: FaultContext, target: str, port: int) -> bytes:
    """Return frames with plausible headers and random bodies."""
    data = b""
    for _ in range(ctx.rng.randint(1, 4)):
        body = ctx.rng.randbytes(ctx.rng.randint(1, 200))
        length = ctx.rng.choice((len(body), len(body), len(body) + 7, 0, 1 << 22, 0xFFFFFFFF))
        data += struct.pack("!II", length, zlib.crc32(body)) + body
    return data


def _replay(ctx: FaultContext, target: str, port: int) -> bytes:
    """Return the recorded start of an earlier peer connection, with its handshake.

    A client's connection is not replayed: its requests are valid, and not in the history.
    """
    peer, _ = ctx.world.hosts[target].addresses
    recorded = ctx.world.loop.net.recordings.get(port) if peer.endswith(f":{port}") else None
    return recorded or _noise(ctx, target, port)


def _silence(ctx: FaultContext, target: str, port: int) -> bytes:
    return b""


_KINDS: dict[str, Callable[[FaultContext, str, int], bytes]] = {
    "noise": _noise,
    "a hello": _hello,
    "frames": _frames,
    "a replay": _replay,
    "silence": _silence,
}


@FAULTS.register(3)
def garbage(ctx: FaultContext) -> bool:
    """Open one or many connections to a member and send invalid data."""
    world, rng, target = ctx.world, ctx.rng, ctx.member()
    peer, http = world.hosts[target].addresses
    port = int((http if rng.random() < 0.15 else peer).rpartition(":")[2])
    kind = rng.choice(sorted(_KINDS))
    calls, seconds = rng.choice((1, 1, 5, 100)), rng.uniform(0.5, 5.0)
    with world.loop.host(HOST):
        for _ in range(calls):
            data = _KINDS[kind](ctx, target, port)
            pieces = _split(Random(rng.random()), data)
            stays, pause = rng.random() < 0.5, rng.choice((0.0, 0.01, 0.5))
            stranger = GarbageSender(Random(rng.random()), pieces, pause=pause, stays=stays)
            world.loop.create_task(connect(stranger, port))
    ctx.note(f"{target}, port {port}, {calls} times {kind}, for {seconds:.2f} s")
    ctx.until(seconds, world.loop.kill, HOST)
    return True


async def connect(sender: asyncio.Protocol, port: int) -> None:
    """Connect the protocol to a port, if a process listens there."""
    try:
        await asyncio.get_running_loop().create_connection(lambda: sender, ADDRESS, port)
    except OSError:
        return  # the target is down


@FAULTS.register(2)
def damaged_segment(ctx: FaultContext) -> bool:
    """Flip a bit between two members, as if TCP's weak checksum had missed it."""
    a, b = ctx.two()
    net, leader = ctx.world.loop.net, ctx.world.leader()
    if leader is not None and leader not in (a, b) and ctx.rng.random() < 0.8:
        b = leader  # followers exchange little traffic
    if not net.connections(a, b):
        return False
    net.damage(a, b, Random(ctx.rng.random()))
    ctx.note(f"{a} > {b}")
    ctx.until(3.0, net.cancel_damage, a, b)
    return True


@FAULTS.register(4)
def late_bytes(ctx: FaultContext) -> bool:
    """Deliver bytes of an abandoned connection after a newer one is established.

    The sender has closed the connection or died, but the receiver's end is still open.
    """
    world, rng = ctx.world, ctx.rng
    a, b = ctx.two()
    net = world.loop.net
    ends = net.hold_back(a, b)
    if not ends:
        return False
    gathering, late = rng.uniform(0.01, 0.6), rng.uniform(0.0, 1.5)
    dies, paused = rng.random() < 0.3, rng.random() < 0.3
    ctx.note(f"{a} > {b}, {late:.2f} s late" + (", from a killed process" if dies else ""))

    def give_up() -> None:
        if dies:
            world.kill(a)
            ctx.until(rng.uniform(0.01, 0.2), world.start_again, a)
        for end in ends:
            net.abandon(end)
        if paused and b in world.alive():
            # When the receiver resumes, both old and new bytes are waiting.
            ctx.until(late + 0.1, pause_process(ctx, b))

    def arrive() -> None:
        for end in ends:
            net.deliver_held(end)

    ctx.after(gathering, give_up)
    ctx.until(gathering + late, arrive)
    return True
