"""Relays one proxied connection, applying a separate rule to each direction."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections import deque
from collections.abc import Callable, Iterable
from random import Random

from msgspec import Struct

from chaos.nemesis.fault import Rule

LIMIT = 1 << 20
"""Bytes buffered per direction before the proxy stops reading."""
RETRANSMISSION = 0.2
"""Initial retransmission timeout in seconds (the minimum of Linux TCP); doubles on each loss."""
MAX_RETRANSMISSION = 2.0
"""Retransmission timeout at which losses stop; more would amount to a partition."""
_RESET = struct.pack("ii", 1, 0)


class Counters(Struct):
    """Traffic counters. `affected` counts chunks that were held, delayed or lost."""

    connections: int = 0
    resets: int = 0
    chunks: int = 0
    bytes: int = 0
    affected: int = 0


class Rules:
    """The active rules and their source of randomness."""

    def __init__(self, seed: str) -> None:
        self.random = Random(seed)
        self.counters = Counters()
        self._rules: dict[tuple[str, str], Rule] = {}

    def set(self, rules: Iterable[Rule]) -> None:
        """Replace all rules."""
        self._rules = {(rule.source, rule.target): rule for rule in rules}

    def of(self, source: str, target: str) -> Rule | None:
        """Return the rule for traffic from `source` to `target`."""
        return self._rules.get((source, target))


class Side(asyncio.Protocol):
    """One of the two connections of a link."""

    def __init__(self, link: Link) -> None:
        self.transport: asyncio.Transport | None = None
        self.gone = False
        self.congested = False
        self._link = link

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        if self._link.over:
            transport.abort()
        self._link.pump()

    def data_received(self, data: bytes) -> None:
        self._link.feed(self, data)

    def connection_lost(self, error: Exception | None) -> None:
        self.gone = True
        self._link.pump()

    def pause_writing(self) -> None:
        self.congested = True
        self._link.pump()

    def resume_writing(self) -> None:
        self.congested = False
        self._link.pump()

    def reset(self) -> None:
        """Close the connection with a TCP reset."""
        if self.transport is None:
            return
        wire = self.transport.get_extra_info("socket")
        if wire is not None and not self.gone:
            wire.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
        self.transport.abort()


class Direction:
    """Queued data of one direction of a link."""

    def __init__(self, rules: Rules, source: str, target: str) -> None:
        self.chunks: deque[tuple[float, bytes]] = deque()
        self.timer: asyncio.TimerHandle | None = None
        self.waiting = 0
        self.source, self.target = source, target
        self._rules = rules
        self._last = 0.0

    def rule(self) -> Rule | None:
        return self._rules.of(self.source, self.target)

    def add(self, data: bytes, now: float) -> bool:
        """Queue a chunk; return False if it resets the connection instead."""
        rule, due = self.rule(), now
        if rule is not None:
            random = self._rules.random
            self._rules.counters.affected += 1
            if rule.reset and random.random() < rule.reset:
                return False
            due += rule.delay + random.random() * rule.jitter
            pause = RETRANSMISSION
            while pause < MAX_RETRANSMISSION and random.random() < rule.loss:
                due, pause = due + pause, 2 * pause
        self._last = max(self._last, due)
        self.chunks.append((self._last, data))
        self.waiting += len(data)
        return True

    def take(self, now: float) -> bytes:
        """Remove and return the data due for delivery."""
        due = []
        while self.chunks and self.chunks[0][0] <= now:
            due.append(self.chunks.popleft()[1])
        data = due[0] if len(due) == 1 else b"".join(due)
        self.waiting -= len(data)
        return data


class Link:
    """A connection between two nodes.

    Args:
        source: the dialling node.
        target: the dialled node.
        address: the target's listening address.
        ended: called once when the link closes.
    """

    def __init__(
        self,
        rules: Rules,
        source: str,
        target: str,
        address: tuple[str, int],
        ended: Callable[[Link], None],
    ) -> None:
        self.source, self.target = source, target
        self.over = False
        self._rules = rules
        self._address = address
        self._ended = ended
        self._caller, self._called = Side(self), Side(self)
        self._there = Direction(rules, source, target)
        self._back = Direction(rules, target, source)
        self._calling: asyncio.Task[None] | None = None

    def begin(self, transport: asyncio.Transport, received: bytes) -> None:
        """Take over the incoming connection and the data received so far."""
        self._rules.counters.connections += 1
        self._caller.transport = transport
        transport.set_protocol(self._caller)
        self.feed(self._caller, received)

    def feed(self, side: Side, data: bytes) -> None:
        """Handle data received from one side."""
        counters = self._rules.counters
        counters.chunks += 1
        counters.bytes += len(data)
        direction, other = self._direction(side)
        if not direction.chunks and direction.rule() is None and other.transport is not None:
            if not other.gone:
                other.transport.write(data)
            return
        if not direction.add(data, asyncio.get_running_loop().time()):
            self.reset()
            return
        self._flow(side, direction, other)

    def pump(self) -> None:
        """Deliver all data that the rules allow."""
        if not self.over:
            for side in (self._caller, self._called):
                self._flow(side, *self._direction(side))

    def reset(self) -> None:
        """Reset both connections."""
        if not self.over:
            self._rules.counters.resets += 1
            self._finish()

    def _direction(self, side: Side) -> tuple[Direction, Side]:
        if side is self._caller:
            return self._there, self._called
        return self._back, self._caller

    def _flow(self, side: Side, direction: Direction, other: Side) -> None:
        if self.over:
            return
        rule = direction.rule()
        if direction.timer is not None:
            direction.timer.cancel()
            direction.timer = None
        if other.gone:
            direction.chunks.clear()
            direction.waiting = 0
        held = rule is not None and rule.hold
        if not held and direction.chunks and other.transport is None:
            self._call()
        elif not held and direction.chunks:
            loop = asyncio.get_running_loop()
            assert other.transport is not None
            other.transport.write(direction.take(loop.time()))
            if direction.chunks:
                direction.timer = loop.call_at(
                    direction.chunks[0][0], self._flow, side, direction, other
                )
        _hold_back(side, direction, other)
        # A close is subject to the same rule as data and arrives after it.
        if side.gone and not held and not direction.chunks:
            self._finish(gently=True)

    def _call(self) -> None:
        if self._calling is None and not self.over:
            self._calling = asyncio.get_running_loop().create_task(self._connect())

    async def _connect(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            await loop.create_connection(lambda: self._called, *self._address)
        except OSError:
            self._finish()

    def _finish(self, gently: bool = False) -> None:
        if self.over:
            return
        self.over = True
        for direction in (self._there, self._back):
            if direction.timer is not None:
                direction.timer.cancel()
        for side in (self._caller, self._called):
            if side.transport is None:
                continue
            if gently:
                side.transport.close()
            else:
                side.reset()
        self._ended(self)


def _hold_back(side: Side, direction: Direction, other: Side) -> None:
    """Stop reading from one side while too much is queued for the other."""
    if side.transport is None or side.gone:
        return
    if direction.waiting >= LIMIT or other.congested:
        side.transport.pause_reading()
    elif direction.waiting < LIMIT // 2:
        side.transport.resume_reading()
