"""Dialing a member, with retries.

Both sides dial immediately at first, so a restarted node finds its peers however long they have
been backing off. After a lost connection, the lower id redials immediately. The higher id follows a
little later, in case the lower one does not know it yet or cannot reach it. The backoff then grows
from `MIN_BACKOFF` to `MAX_BACKOFF` seconds, with jitter, so a dead member costs almost nothing.

A member may have moved, so each retry uses its next known address. Host names are resolved on every
attempt. Each IP address gets a share of the timeout, because one of them may drop packets. If
resolution fails or is slow, the last known IP addresses are used.
"""

import asyncio
import os
import socket
from collections.abc import Callable, Sequence

from raftcoord.consensus.transport.connection import PeerConnection
from raftcoord.consensus.transport.peers import PeerAddress, is_ip
from raftcoord.shared.resolver import Resolver

MIN_BACKOFF = 0.02
MAX_BACKOFF = 1.0
REDIAL_DELAY = 0.25
"""Seconds that the higher id waits for the lower id to redial."""
LOOKUP_WAIT = 1.0
"""Seconds to wait for the name server if the last known IP addresses can be used instead."""


class Dialing:
    """Connection attempts to one member.

    Args:
        addresses: at least one address, tried in order.
        connect: creates the protocol object for one attempt.
        random: returns a number in [0, 1).
        redial_delay: seconds to let the peer dial first after a lost connection.
        timeout: connect timeout in seconds.

    Attributes:
        problem: address and reason of the last failed attempt.
    """

    def __init__(
        self,
        addresses: Sequence[PeerAddress],
        connect: Callable[[], PeerConnection],
        random: Callable[[], float],
        redial_delay: float,
        timeout: float,
    ) -> None:
        self.addresses = tuple(addresses)
        self.problem = ""
        self.attempt: PeerConnection | None = None
        self._connect = connect
        self._random = random
        self._redial_delay = redial_delay
        self._timeout = timeout
        self._attempts = 0
        self._at = 0
        self._resolver = Resolver()
        self._timer: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[None] | None = None

    @property
    def address(self) -> PeerAddress:
        """Address of the current or next attempt."""
        return self.addresses[self._at]

    @property
    def in_handshake(self) -> bool:
        """Whether an attempt has connected and is in its handshake."""
        return self.attempt is not None and self.attempt.is_open and self.attempt.order > 0

    def start(self, delay: float = 0.0) -> None:
        """Dial after `delay` seconds, unless an attempt is scheduled or running."""
        if self._task is None and self._timer is None and self.attempt is None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(delay, self._call, loop)

    def linked(self, connection: PeerConnection) -> None:
        """Cancel all attempts except the one that established `connection`."""
        self.problem = ""
        if self.attempt is connection:
            # Its task may not have returned yet, and cancelling it would close the connection.
            self.attempt = self._task = None
        self.stop()

    def lost(self, lasted: float) -> None:
        """Redial after losing a connection that lasted `lasted` seconds."""
        if lasted > MAX_BACKOFF:
            self._attempts = 0
        pause = self._pause() if self._attempts else 0.0
        self._attempts += 1
        self.start(self._redial_delay + pause)

    def failed(self) -> None:
        """Schedule a retry with exponential backoff."""
        self.attempt = self._task = None
        self._at = (self._at + 1) % len(self.addresses)
        pause = self._pause()
        self._attempts += 1
        self.start(pause)

    def stop(self) -> None:
        """Cancel scheduled and running attempts."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._task is not None:
            self._task.cancel()
            self._task = None
        if self.attempt is not None:
            attempt, self.attempt = self.attempt, None
            attempt.close()

    def _pause(self) -> float:
        longest = min(MAX_BACKOFF, MIN_BACKOFF * (1 << min(self._attempts, 16)))
        return longest * (0.5 + self._random() / 2)

    def _call(self, loop: asyncio.AbstractEventLoop) -> None:
        self._timer = None
        self._task = loop.create_task(self._dial(loop), name=f"call {self.address}")

    async def _dial(self, loop: asyncio.AbstractEventLoop) -> None:
        connection = self.attempt = self._connect()
        address = self.address
        reason = "the peer closed the handshake; see its log"
        try:
            hosts = await self._resolve(address.host)
            for host in hosts:
                try:
                    async with asyncio.timeout(self._timeout / len(hosts)):
                        await loop.create_connection(connection.begin, host, address.port)
                except OSError as error:
                    reason = _reason(error)
                if connection.order:  # connected, whatever the handshake's result
                    break
        except (OSError, ValueError, OverflowError) as error:  # last two: bad address or port
            reason = _reason(error)
        self.problem = f"{address}: {reason}"
        if self.attempt is connection:
            self._task = None
            if connection.order == 0:
                self.failed()

    async def _resolve(self, host: str) -> list[str]:
        """Return the IP addresses of a member's host. Raises OSError if none was ever known."""
        if is_ip(host):
            return [host]
        return await self._resolver.resolve_or_reuse(
            host, reuse_after=LOOKUP_WAIT, timeout=self._timeout
        )


def _reason(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, OSError) and not isinstance(error, socket.gaierror) and error.errno:
        return os.strerror(error.errno)  # asyncio's own text repeats the address
    return getattr(error, "strerror", None) or str(error)
