"""Lookups of host names that cannot delay each other, for peers and for callbacks.

`getaddrinfo` blocks until the name server answers, by default for 10 s or more, and cannot be
cancelled. The event loop's own version shares a small pool of threads: with uvloop, two hanging
names stop all other lookups. Here, each name has at most one lookup, in a thread of its own. All
names come from the configuration or the list of members, which bounds the number of threads.
"""

import asyncio
import logging
import socket
import threading
from contextlib import suppress
from math import inf
from typing import Final

_log = logging.getLogger("raftcoord.dns")

SLOW: Final = 2.0
"""Seconds without an answer after which a lookup is logged."""
WARNING_INTERVAL: Final = 60.0
"""Minimum seconds between warnings about one name."""

_Outcome = list[str] | Exception


def no_answer(host: str) -> str:
    """Return the description of a lookup that hangs or has timed out."""
    return f"the name server does not answer for {host}"


class Resolver:
    """Resolver of host names for one event loop.

    Args:
        flags: flags of getaddrinfo(3).

    Attributes:
        known: host name → the result of its last successful lookup, even if that came too late for
            all callers.
    """

    def __init__(self, flags: int = 0) -> None:
        self.known: dict[str, list[str]] = {}
        self._flags = flags
        self._pending: dict[str, asyncio.Future[_Outcome]] = {}
        self._warned_at: dict[str, float] = {}

    def is_pending(self, host: str) -> bool:
        """Return whether a lookup of this name is in progress."""
        return host in self._pending

    async def resolve(self, host: str) -> list[str]:
        """Return the IP addresses of a host. Raises OSError, or ValueError for an invalid name."""
        outcome = await asyncio.shield(self._pending.get(host) or self._start(host))
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def _start(self, host: str) -> asyncio.Future[_Outcome]:
        loop = asyncio.get_running_loop()

        def work() -> None:
            outcome = _look_up(host, self._flags)
            with suppress(RuntimeError):  # the loop is closed, so the result has no receiver
                loop.call_soon_threadsafe(finish, outcome)

        def finish(outcome: _Outcome) -> None:
            timer.cancel()
            if isinstance(outcome, list):
                self.known[host] = outcome
            elif isinstance(outcome, socket.gaierror) and outcome.errno == socket.EAI_AGAIN:
                self._warn(host, loop.time())
                outcome = socket.gaierror(outcome.errno, f"{no_answer(host)}: {outcome.strerror}")
            self._pending.pop(host).set_result(outcome)

        try:
            # A daemon thread does not delay the exit of the process.
            threading.Thread(target=work, name="raftcoord resolver", daemon=True).start()
        except RuntimeError as error:
            raise OSError(f"cannot look up {host}: {error}") from error
        timer = loop.call_later(SLOW, lambda: self._warn(host, loop.time()))
        future = self._pending[host] = loop.create_future()
        return future

    def _warn(self, host: str, now: float) -> None:
        if now - self._warned_at.get(host, -inf) >= WARNING_INTERVAL:
            self._warned_at[host] = now
            _log.warning("%s", no_answer(host))


def _look_up(host: str, flags: int) -> _Outcome:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM, flags=flags)
    except Exception as error:  # noqa: BLE001  # raised in the callers
        return error
    # The fourth field of an IPv6 address is its zone, which a link-local one needs (RFC 4007 §11).
    addresses = (
        f"{ip}%{rest[-1]}" if rest and rest[-1] else str(ip) for *_, (ip, _, *rest) in found
    )
    return list(dict.fromkeys(addresses))
