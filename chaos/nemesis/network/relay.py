"""Relays one proxied connection, applying separate rules to each direction.

To both kernels, a held direction looks like packet loss: there is no error, the sender's buffers
fill up, and the data arrives late when the link heals. New connections get no response until then.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
import time
from random import Random

from chaos.nemesis.links import Pair, Rule
from raftcoord.shared import system

CHUNK = 1 << 16
"""Maximum bytes read at once."""
PACKET = 1_460
"""Payload of a TCP segment on Ethernet, in bytes."""
QUEUED = 128
"""Chunks queued per direction before the proxy stops reading."""
RETRANSMISSION = 0.2
"""Initial retransmission timeout in seconds (the minimum of Linux TCP); doubles on each loss."""
MAX_RETRANSMISSION = 2.0
"""Retransmission timeout at which losses stop; more would amount to a partition."""
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


class Rules:
    """The active rules and their source of randomness."""

    def __init__(self, seed: str) -> None:
        self._random = Random(seed)
        self._rules: list[Rule] = []
        self._changed = asyncio.Event()

    def replace(self, rules: list[Rule]) -> None:
        """Replace all rules."""
        self._rules = rules
        self._changed.set()
        self._changed = asyncio.Event()

    def of(self, link: Pair) -> list[Rule]:
        """Return the rules of a directed link."""
        return [rule for rule in self._rules if (rule.source, rule.target) == link]

    async def until_open(self, link: Pair) -> None:
        """Wait until no rule holds the link."""
        while any(rule.hold for rule in self.of(link)):
            await self._changed.wait()

    def chunk_size(self, link: Pair) -> int:
        """Return the bytes to read at once. Data trickles through a link with a limited rate."""
        return PACKET if any(rule.rate for rule in self.of(link)) else CHUNK

    async def transmit(self, link: Pair, size: int) -> None:
        """Wait for as long as the link needs for `size` bytes, or until the rules change."""
        if rates := [rule.rate for rule in self.of(link) if rule.rate]:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._changed.wait(), size / min(rates))

    def latency(self, link: Pair) -> float:
        """Draw the added latency of a chunk in seconds, or raise ConnectionResetError."""
        seconds, draw = 0.0, self._random.random
        for rule in self.of(link):
            if draw() < rule.reset:
                raise ConnectionResetError
            seconds += rule.delay + draw() * rule.jitter
            timeout = RETRANSMISSION
            while timeout < MAX_RETRANSMISSION and draw() < rule.loss:
                seconds, timeout = seconds + timeout, 2 * timeout
        return seconds


class Direction:
    """One direction of a connection. An empty chunk stands for the close."""

    def __init__(self, rules: Rules, link: Pair) -> None:
        self._rules = rules
        self._link = link
        self._chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(QUEUED)

    async def queue(self, data: bytes) -> None:
        """Queue a chunk with the time at which it is due."""
        await self._chunks.put((time.monotonic() + self._rules.latency(self._link), data))

    async def receive(self, source: asyncio.StreamReader) -> None:
        """Queue all that the source sends, and then its close."""
        while data := await _read(source, self._rules.chunk_size(self._link)):
            await self.queue(data)
        await self.queue(b"")

    async def deliver(self, target: asyncio.StreamWriter) -> None:
        """Deliver the chunks in order, as the rules allow. Raises EOFError at the close."""
        while True:
            due, data = await self._chunks.get()
            if (early := due - time.monotonic()) > 0:
                await asyncio.sleep(early)
            await self._rules.transmit(self._link, len(data))
            await self._rules.until_open(self._link)
            if not data:
                raise EOFError
            # If the target has gone, the opposite direction reports that, under its own rules.
            if not target.is_closing():
                target.write(data)
                with contextlib.suppress(OSError):
                    await target.drain()


async def relay(
    rules: Rules,
    link: Pair,
    received: bytes,
    caller: tuple[asyncio.StreamReader, asyncio.StreamWriter],
    address: tuple[str, int],
) -> None:
    """Relay a connection until one side closes it. A failure or a cancellation resets both sides.

    Args:
        link: the dialling node and the dialled one.
        received: the data already read from the dialling node.
        caller: the connection from the dialling node.
        address: where the dialled node listens.
    """
    there, back = Direction(rules, link), Direction(rules, (link[1], link[0]))
    writers, closed = [caller[1]], False
    try:
        await there.queue(received)
        await rules.until_open(link)
        reader, writer = await asyncio.open_connection(*address)
        writers.append(writer)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(there.receive(caller[0]))
            tasks.create_task(there.deliver(writer))
            tasks.create_task(back.receive(reader))
            tasks.create_task(back.deliver(caller[1]))
    except* EOFError:
        closed = True
    except* OSError:
        pass
    finally:
        for writer in writers:
            if closed:
                writer.close()
            else:
                _reset(writer)


async def _read(source: asyncio.StreamReader, size: int) -> bytes:
    try:
        return await source.read(size)
    except OSError:
        return b""


def _reset(writer: asyncio.StreamWriter) -> None:
    if not writer.is_closing():
        wire = writer.get_extra_info("socket")
        system.set_option(wire, socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
    writer.transport.abort()
