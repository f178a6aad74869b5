"""An imitated holder's choice of a node, after `raftcoord.client.transport.nodes` and `standby`."""

from __future__ import annotations

import asyncio
import math
import random
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from time import monotonic
from typing import Any, cast

from bench.load.imitation.stream import HolderStream
from bench.load.imitation.tls import TlsSessions
from raftcoord.client.transport import dialer, standby
from raftcoord.client.transport.departure import READY
from raftcoord.client.transport.handshakes import PATIENCE, Handshakes, race
from raftcoord.client.transport.nodes import AVOID_FOR
from raftcoord.client.transport.retries import Backoff
from raftcoord.client.transport.stream import CONNECT_TIMEOUT, Response
from raftcoord.client.transport.terms import ReportedTerm
from raftcoord.errors import NotReady

_Way = Callable[[], Awaitable[HolderStream]]


@dataclass(frozen=True)
class Fleet:
    """What all holders have in common.

    Attributes:
        ttl: seconds of each lease.
        tls: the context for their connections; None for plain text.
        has_standbys: whether each keeps a standby.
        first_delay, spread: as in `standby`.
        sent: counts handshakes, pings, and requests by the last part of their path.
    """

    ttl: float
    tls: ssl.SSLContext | None = None
    has_standbys: bool = True
    first_delay: tuple[float, float] = standby.FIRST_DELAY
    spread: tuple[float, float] = standby.SPREAD
    sent: Counter[str] = field(default_factory=Counter)

    @cached_property
    def sessions(self) -> TlsSessions | None:
        """The source of their TLS sessions; None for plain text."""
        return None if self.tls is None else TlsSessions(self.tls)


class HolderNodes:
    """The stream on which a holder renews, and its standby.

    Args:
        addresses: "host:port" of each node, in the order in which to try them.

    Attributes:
        term: the term that renewals report.
    """

    def __init__(self, fleet: Fleet, addresses: list[str]) -> None:
        self.term = ReportedTerm()
        self._fleet = fleet
        self._addresses = addresses
        self._leader = ""
        self._avoided_until: dict[str, float] = {}
        self._handshakes = Handshakes(self._spawn, cast(Any, self._use))
        self._tasks: set[asyncio.Task[None]] = set()
        self._stream: HolderStream | None = None
        self._chosen_at = -math.inf
        self._following: asyncio.Task[None] | None = None
        self._has_upgraded = False
        self._standby: HolderStream | None = None
        self._search: asyncio.Task[None] | None = None
        self._search_at: float | None = monotonic() + random.uniform(*fleet.first_delay)
        self._retry_delay = standby.FIRST_DELAY[0]
        self._delays_moves = False

    def is_settled(self) -> bool:
        """Return whether the stream leads to the leader, and a wanted standby is open."""
        stream = _if_open(self._stream)
        has_standby = _if_open(self._standby) is not None
        is_at_leader = stream is not None and stream.status["role"] == "leader"
        return is_at_leader and has_standby == self._fleet.has_standbys

    def close(self) -> None:
        """Close all connections."""
        for task in self._tasks:
            task.cancel()
        for stream in filter(None, (self._stream, self._standby)):
            stream.close()

    # Connecting and failing over.

    async def connect(self) -> HolderStream:
        """Return an open stream. Attempts to connect outlast a caller that is cancelled."""
        if stream := _if_open(self._stream):
            return stream
        self._detach()
        backoff = Backoff()
        while True:
            await self._try_each_node()
            if stream := _if_open(self._stream):
                return stream
            self._handshakes.take_failures()
            await self._handshakes.pause(backoff.next_delay(math.inf, 0))

    async def _try_each_node(self) -> None:
        handshakes = self._handshakes
        if _if_open(self._stream):
            return
        if _if_open(self._standby):
            handshakes.start(None, cast(Any, self._take_standby), standby.PONG_TIMEOUT)
            await handshakes.wait()
        for address, is_extra in handshakes.turns(
            self._in_order(), tuple(self._addresses), math.inf
        ):
            if _if_open(self._stream):
                return
            self._avoid(address)
            attempt = cast(Any, partial(self._open, address))
            handshakes.start(address, attempt, CONNECT_TIMEOUT, is_extra=is_extra)
            await handshakes.wait()
        while handshakes.time_left:
            await handshakes.wait()

    def fail_over(self, stream: HolderStream) -> None:
        """Stop using a node that cannot serve requests."""
        if stream is self._stream:
            self._detach()
            stream.retire()

    def suspect(self, overdue: asyncio.Future[Response | None], sent: float) -> None:
        """Fail over, but return to the current node if it responds before another one does.

        Args:
            overdue: the response to a request.
            sent: when that request began, on the monotonic clock.
        """
        stream = self._stream
        if stream is None or self._chosen_at > sent:
            return

        def resume_or_retire(_: object) -> None:
            response = overdue.result()
            if self._stream is None and response is not None and response.status == 200:
                self._use(stream)
            else:
                stream.retire()

        self._detach()
        overdue.add_done_callback(resume_or_retire)

    def _detach(self) -> None:
        if self._stream is not None:
            self._avoid(self._stream.address)
        if self._following is not None:
            self._following.cancel()
        self._stream = None

    def _use(self, stream: HolderStream) -> None:
        if self._stream is not None:
            self._stream.retire()
        if self._following is not None:
            self._following.cancel()
        self._stream = stream
        self._chosen_at = monotonic()
        self._avoided_until.pop(stream.address, None)
        self._handshakes.abandon()
        self._following = self._spawn(self._follow_leader(stream))
        stream.on_notice = lambda: self._spawn(self._move_from(stream))
        if stream.is_asked_to_move:
            stream.on_notice()

    def _in_order(self) -> list[str]:
        """Return the last known leader, then the others, and last those that have failed."""
        return sorted(
            self._addresses,
            key=lambda one: (self._avoided_until.get(one, 0.0), one != self._leader),
        )

    def _avoid(self, address: str) -> None:
        self._avoided_until[address] = monotonic() + AVOID_FOR

    async def _open(self, address: str) -> HolderStream:
        """Connect to a node. Raises OSError.

        Beside a slow handshake, the client tries plain HTTP. A second stream stands for that here.
        """
        opened: list[HolderStream] = []

        async def attempt() -> bool:
            stream = HolderStream(address, self._fleet.sent, self._fleet.sessions)
            with suppress(OSError):
                await stream.open()
                opened.append(stream)
            return True  # a failure needs no second attempt

        slow = dialer.PROVEN_HANDSHAKE_TIMEOUT if self._has_upgraded else dialer.HANDSHAKE_TIMEOUT
        try:
            async with asyncio.timeout(PATIENCE):
                await race([attempt, attempt], slow)
            if not opened:
                raise ConnectionError(f"cannot connect to {address}")
            self._has_upgraded = True
            return opened.pop()
        finally:
            for unused in opened:
                unused.close()

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # Following the leader.

    async def _follow_leader(self, stream: HolderStream) -> None:
        while stream.is_open:
            if stream.status["role"] != "leader" and self._delays_moves:
                await asyncio.sleep(random.uniform(*self._fleet.spread))
                with suppress(OSError):
                    await stream.read_status()
            is_at_leader = stream.status["role"] == "leader"
            if is_at_leader:
                self._leader = stream.address
            elif leader := await self._open_leader(stream):
                self._use(leader)
                return
            if not await self.term.confirms(stream.status["term"] if is_at_leader else None):
                with suppress(OSError):
                    await stream.read_status()

    async def _open_leader(self, follower: HolderStream) -> HolderStream | None:
        address, idle = follower.status["leader_http"], _if_open(self._standby)
        with suppress(OSError):
            if idle is not None and idle.address == address:
                self._search_at = monotonic()  # the moves are spread already
                return await self._take_standby()
            if address and monotonic() >= self._avoided_until.get(address, 0.0):
                return await self._open(address)
        return None

    # Leaving a node that is stopping.

    async def _move_from(self, stream: HolderStream) -> None:
        while stream.is_open and self._stream in (stream, None):
            began = monotonic()
            self._avoid(stream.address)
            with suppress(OSError):
                await stream.read_status()
            ways: list[_Way] = [self._take_standby]
            ways += [partial(self._open, address) for address in self._in_order()]
            await race(partial(self._move_if_ready, stream, way) for way in ways)
            if monotonic() - began < PATIENCE:
                break
        stream.let_node_stop()

    async def _move_if_ready(self, old: HolderStream, connect: _Way) -> bool:
        try:
            new = await connect()
        except OSError:
            return False
        try:
            response = await new.send("GET", READY)
            if response is None or response.status == NotReady.status:
                return False
            if self._stream in (old, None):
                self._use(new)
            return True
        finally:
            if self._stream is not new:
                new.close()

    # The standby.

    def keep_standby(self) -> None:
        """Look for a standby in the background, if one is missing and its time has come."""
        main, idle = self._stream, _if_open(self._standby)
        if main is None or not self._fleet.has_standbys:
            return
        if idle is not None:
            if idle.address != main.address:
                return
            idle.close()
        if self._search_at is None:
            self._search_at = monotonic() + random.uniform(*self._fleet.spread)
        is_searching = self._search is not None and not self._search.done()
        if not is_searching and monotonic() >= self._search_at:
            others = [address for address in self._addresses if address != main.address]
            self._search = self._spawn(self._find_standby(others))

    async def _find_standby(self, addresses: list[str]) -> None:
        random.shuffle(addresses)
        if not await race(partial(self._open_standby, address) for address in addresses):
            self._search_at = monotonic() + self._retry_delay * random.uniform(0.5, 1.0)
            self._retry_delay = min(2 * self._retry_delay, standby.LONGEST_RETRY_DELAY)

    async def _open_standby(self, address: str) -> bool:
        stream = HolderStream(address, self._fleet.sent, self._fleet.sessions, is_standby=True)
        try:
            await stream.open()
        except OSError:
            return False
        if _if_open(self._standby):  # another attempt has succeeded in the same turn
            stream.close()
            return False
        self._standby = stream
        self._search_at = None
        self._retry_delay = standby.FIRST_DELAY[0]
        self._delays_moves = True
        return True

    async def _take_standby(self) -> HolderStream:
        stream, self._standby = self._standby, None
        if stream is None:
            raise ConnectionError("the standby is gone")
        try:
            async with asyncio.timeout(PATIENCE):
                await stream.take()
        except BaseException:
            stream.close()
            raise
        return stream


def _if_open(stream: HolderStream | None) -> HolderStream | None:
    return stream if stream is not None and stream.is_open else None
