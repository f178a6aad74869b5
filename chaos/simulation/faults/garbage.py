"""Unexpected bytes: garbage from outsiders, corrupted segments and data of old connections."""

from __future__ import annotations

import asyncio
import struct
import zlib
from collections.abc import Callable, Iterator
from random import Random

from chaos.simulation.faults.context import Act, Catalogue
from raftcoord.consensus.transport.handshake import Hello, Identity

FAULTS = Catalogue()

HOST = "stranger"
"""Name of the host that sends garbage."""

_Pieces = Iterator[bytes]


class Stranger(asyncio.Protocol):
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


def _cut(rng: Random, data: bytes) -> _Pieces:
    """Yield the data, possibly truncated, in pieces of random size."""
    if rng.random() < 0.3:
        data = data[: rng.randrange(len(data) + 1)]
    while data:
        size = rng.randint(1, len(data))
        yield data[:size]
        data = data[size:]


def _noise(act: Act, target: str, port: int) -> bytes:
    return act.rng.randbytes(act.rng.choice((1, 30, 300, 3000)))


def _hello(act: Act, target: str, port: int) -> bytes:
    """Return a plausible hello followed by a random proof and random frames."""
    node = act.world.hosts[target].node
    cluster = "another" if node is None or act.rng.random() < 0.2 else node.settings.cluster
    name = act.rng.choice((*sorted(act.world.hosts), HOST))
    me = Identity(cluster, name, act.rng.randrange(3), act.rng.randrange(9))
    hello = bytearray(Hello.of(me, target, act.rng.randbytes(16)).pack())
    if act.rng.random() < 0.3:
        hello[act.rng.randrange(len(hello))] ^= 1 << act.rng.randrange(8)
    return bytes(hello) + act.rng.randbytes(32) + _frames(act, target, port)


def _frames(act: Act, target: str, port: int) -> bytes:
    """Return frames with plausible headers and random bodies."""
    data = b""
    for _ in range(act.rng.randint(1, 4)):
        body = act.rng.randbytes(act.rng.randint(1, 200))
        length = act.rng.choice((len(body), len(body), len(body) + 7, 0, 1 << 22, 0xFFFFFFFF))
        data += struct.pack("!II", length, zlib.crc32(body)) + body
    return data


def _replay(act: Act, target: str, port: int) -> bytes:
    """Return the recorded start of an earlier connection to this port, with its handshake."""
    return act.world.loop.net.recordings.get(port, b"") or _noise(act, target, port)


def _silence(act: Act, target: str, port: int) -> bytes:
    return b""


_KINDS: dict[str, Callable[[Act, str, int], bytes]] = {
    "noise": _noise,
    "a hello": _hello,
    "frames": _frames,
    "a replay": _replay,
    "silence": _silence,
}


@FAULTS.of(3)
def garbage(act: Act) -> bool:
    """Open one or many connections to a member and send invalid data."""
    world, rng, target = act.world, act.rng, act.member()
    peer, http = world.hosts[target].addresses
    port = int((http if rng.random() < 0.15 else peer).rpartition(":")[2])
    kind = rng.choice(sorted(_KINDS))
    calls, seconds = rng.choice((1, 1, 5, 100)), rng.uniform(0.5, 5.0)
    with world.loop.host(HOST):
        for _ in range(calls):
            data = _KINDS[kind](act, target, port)
            pieces = _cut(Random(rng.random()), data)
            stays, pause = rng.random() < 0.5, rng.choice((0.0, 0.01, 0.5))
            stranger = Stranger(Random(rng.random()), pieces, pause=pause, stays=stays)
            world.loop.create_task(_call(stranger, port))
    act.note(f"{target}, port {port}, {calls} times {kind}, for {seconds:.2f} s")
    act.until(seconds, world.loop.kill, HOST)
    return True


async def _call(stranger: Stranger, port: int) -> None:
    try:
        await asyncio.get_running_loop().create_connection(lambda: stranger, "127.0.0.1", port)
    except OSError:
        return  # the target is down


@FAULTS.of(2)
def damaged_segment(act: Act) -> bool:
    """Flip a bit between two members, as if TCP's weak checksum had missed it."""
    a, b = act.two()
    net, leader = act.world.loop.net, act.world.leader()
    if leader is not None and leader not in (a, b) and act.rng.random() < 0.8:
        b = leader  # followers exchange little traffic
    if not net.connections(a, b):
        return False
    net.damage(a, b, Random(act.rng.random()))
    act.note(f"{a} > {b}")
    act.until(3.0, net.spare, a, b)
    return True


@FAULTS.of(4)
def late_bytes(act: Act) -> bool:
    """Deliver bytes of an abandoned connection after a newer one is established.

    The sender has closed the connection or died, but the receiver's end is still open.
    """
    world, rng = act.world, act.rng
    a, b = act.two()
    net = world.loop.net
    ends = net.hold_back(a, b)
    if not ends:
        return False
    gathering, late = rng.uniform(0.01, 0.6), rng.uniform(0.0, 1.5)
    dies, stands_still = rng.random() < 0.3, rng.random() < 0.3
    act.note(f"{a} > {b}, {late:.2f} s late" + (", from a former life" if dies else ""))

    def give_up() -> None:
        if dies:
            world.kill(a)
            act.until(rng.uniform(0.01, 0.2), world.start_again, a)
        for end in ends:
            net.forsake(end)
        if stands_still and b in world.alive():
            # When the receiver resumes, both old and new bytes are waiting.
            life = world.hosts[b].life
            world.pause(b)
            act.until(late + 0.1, go_on, life)

    def go_on(life: int) -> None:
        if world.hosts[b].life == life:
            world.resume(b)

    def arrive() -> None:
        for end in ends:
            net.let_go(end)

    act.after(gathering, give_up)
    act.until(gathering + late, arrive)
    return True
