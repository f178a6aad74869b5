"""Attempts to connect, which outlast the requests that have started them.

After a failover, all clients without a standby connect at once, and a handshake may queue at a node
for seconds. A client cannot tell that node from a silent one. Each simpler way fails:

- If it gives up and connects again, the node has worked in vain, and the client queues anew. Once
  the queue is longer than the timeout, no handshake completes any more.
- If it only waits, a silent node delays the failover beyond the end of its leases.
- If it tries all nodes at once, or after a short delay as in RFC 8305, it multiplies the queue.

So an attempt that is *overdue* goes on, and the client tries the next address beside it. The first
node that responds ends all other attempts. An address whose attempt is still running gets no
second one, except in a short list: a load balancer may lead each connection to another node.

An attempt may also hang for good while its address works again, as when a load balancer has ejected
a frozen node. So once all are overdue, one *extra* attempt goes round, and only that is abandoned.

Connections for which no request waits follow the same rule in `race`: those of a standby, of a move
to another node, and of watches.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.stream import CONNECT_TIMEOUT, OtherCluster
from raftcoord.errors import RaftcoordError

if TYPE_CHECKING:
    from raftcoord.client.transport.dialer import Connected

PATIENCE: Final = 15.0
"""Seconds after which an attempt is abandoned. A lease with the default `ttl` has ended by then,
and TCP would send its next SYN only 16 s later."""
PARALLEL: Final = 3
"""Attempts that a client may run at once, even if it has fewer addresses."""

Spawn = Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]
"""Starts a task that ends when the client closes."""


@dataclass
class _Attempt:
    """An attempt in progress.

    Attributes:
        url: its address; None for the standby.
        overdue_at: time from which it no longer delays the next attempt (`clock.now`).
        is_extra: whether the next extra attempt replaces it.
    """

    url: str | None
    overdue_at: float
    is_extra: bool


class Handshakes:
    """The attempts of one event loop to connect for its requests. One request at a time waits.

    Args:
        accept: takes a new connection, even if no request waits for it any more.

    Attributes:
        failures: why attempts have failed, by address.
    """

    def __init__(self, spawn: Spawn, accept: Callable[[Connected], None]) -> None:
        self.failures: dict[str, Exception] = {}
        self._spawn = spawn
        self._accept = accept
        self._running: dict[asyncio.Task[Any] | None, _Attempt] = {}
        self._changed = asyncio.Event()
        self._abandoned = asyncio.Event()

    def turns(
        self, urls: list[str], configured: tuple[str, ...], until: float
    ) -> Iterator[tuple[str, bool]]:
        """Yield the addresses to try in one round, each with whether its attempt is the extra one.

        The caller starts each attempt, and waits until it ends or is overdue, before it takes the
        next address. So each address depends on how the earlier attempts have fared.

        For example, take two configured addresses A and B that both hang. Each may have two
        attempts, so the first round yields A, B, A, B. The next round finds both at their limit,
        and yields only A, as the extra attempt. If A refuses connections instead, the first round
        yields A, B, B.

        Args:
            until: time after which an address gets no second attempt (`clock.now`).
        """
        most = math.ceil(PARALLEL / len(configured))
        blocked = [url for url in urls if self._count(url) >= (most if url in configured else 1)]
        # Every address gets its first attempt before any gets a second one.
        for earlier in range(most):
            for url in urls:
                # Only a configured address may be a load balancer, which can lead a second attempt
                # to another node.
                may_repeat = url in configured and url not in self.failures and now() < until
                if self._count(url) == earlier and (may_repeat or not earlier):
                    yield url, False
        # Running attempts may hang for good although their address works again.
        if blocked and not self.time_left and now() < until:
            yield blocked[0], True

    def _count(self, url: str) -> int:
        return sum(it.url == url and not it.is_extra for it in self._running.values())

    def start(
        self,
        url: str | None,
        connect: Callable[[], Awaitable[Connected]],
        seconds: float,
        *,
        is_extra: bool = False,
    ) -> None:
        """Start an attempt that is overdue after `seconds`."""
        for task, attempt in list(self._running.items()):
            if is_extra and attempt.is_extra and task is not None:
                del self._running[task]
                task.cancel()
        attempt = _Attempt(url, now() + seconds, is_extra)
        self._running[self._spawn(self._run(url, connect))] = attempt

    async def _run(self, url: str | None, connect: Callable[[], Awaitable[Connected]]) -> None:
        task = asyncio.current_task()
        try:
            async with asyncio.timeout(PATIENCE):
                connected = await connect()
        except Exception as error:  # noqa: BLE001  # the waiting request raises unexpected ones
            if url is not None:
                self.failures[url] = error
            self._running.pop(task, None)
            self._changed.set()
        else:
            self._running.pop(task, None)
            self._accept(connected)

    @property
    def time_left(self) -> float:
        """The seconds until all attempts are overdue; 0 if they are."""
        last = max((attempt.overdue_at for attempt in self._running.values()), default=0.0)
        return max(last - now(), 0.0)

    async def wait(self) -> None:
        """Wait until an attempt ends, all are overdue, or `hurry` is called."""
        await _wait_for(self._changed, self.time_left)

    async def pause(self, seconds: float) -> None:
        """Wait between two rounds, unless a node responds."""
        await _wait_for(self._abandoned, seconds)

    def hurry(self) -> None:
        """Let the next attempt start now, because a lease may not outlast a silent node."""
        self._changed.set()

    def take_failures(self) -> dict[str, Exception]:
        """Return and forget the failures. An attempt that goes on counts as a timeout."""
        failures, self.failures = self.failures, {}
        for attempt in self._running.values():
            if attempt.url is not None:
                failures.setdefault(attempt.url, TimeoutError())
        return failures

    def abandon(self) -> None:
        """End all attempts and waits, because a node has responded or the client closes."""
        running, self._running = self._running, {}
        for task in filter(None, running):
            task.cancel()
        self._changed.set()
        self._abandoned.set()


async def race(
    attempts: Iterable[Callable[[], Awaitable[bool]]], overdue_after: float = CONNECT_TIMEOUT
) -> bool:
    """Run attempts to connect until one succeeds, and return whether one has.

    Args:
        attempts: each returns whether it has succeeded, and keeps or closes its own connection.
            Two may succeed in the same turn.
        overdue_after: seconds after which the next attempt starts beside the latest.
    """
    loop = asyncio.get_running_loop()
    tasks: list[asyncio.Task[bool]] = []

    async def wait_for_end(seconds: float | None) -> bool:
        running = [task for task in tasks if not task.done()]
        await asyncio.wait(running, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        return any(task.result() for task in tasks if task.done())

    try:
        for attempt in attempts:
            tasks.append(loop.create_task(_patiently(attempt)))
            if await wait_for_end(overdue_after):
                return True
        while not all(task.done() for task in tasks):
            if await wait_for_end(None):
                return True
        return False
    finally:
        if not loop.is_closed():  # it is, if the program has dropped it
            for task in tasks:
                task.cancel()


async def _patiently(attempt: Callable[[], Awaitable[bool]]) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(PATIENCE):
            return await attempt()
    return False


def successor_in(failures: dict[str, Exception]) -> str | None:
    """Return the name of a cluster that may replace the client's, if a node has belonged to one."""
    names = [error.successor for error in failures.values() if isinstance(error, OtherCluster)]
    return next(filter(None, reversed(names)), None)


def cause_of(url: str, error: Exception) -> str:
    """Return the reason of a failed connection, with the node's URL."""
    if isinstance(error, RaftcoordError):
        return error.detail  # it names the node
    reason = getattr(error, "strerror", None) or str(error)  # aiohttp has the cause in strerror
    return f"{url}: {reason or 'timed out'}"


async def _wait_for(event: asyncio.Event, seconds: float) -> None:
    """Wait until the event is set again, for at most `seconds`."""
    event.clear()
    timer = asyncio.get_running_loop().call_later(seconds, event.set)
    try:
        await event.wait()
    finally:
        timer.cancel()
