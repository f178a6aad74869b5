"""Lookups of host names that cannot delay each other, for clients, peers and callbacks.

`getaddrinfo` blocks until the name server answers, by default for 10 s or more, and cannot be
cancelled. The event loop's own version shares a small pool of threads: with uvloop, two hanging
names stop all other lookups, and asyncio's pool takes no jobs once the main thread has ended.

Here each name has at most one lookup, in a daemon thread of its own, so a name that hangs delays no
other name and no exit. All names come from settings or the list of members, which bounds the number
of threads.
"""

import asyncio
import logging
import socket
import threading
from collections.abc import Collection, Iterable
from contextlib import suppress
from math import inf
from typing import Any, Final

_log = logging.getLogger("raftcoord.dns")

SLOW: Final = 2.0
"""Seconds without an answer after which a lookup is logged."""
WARNING_INTERVAL: Final = 60.0
"""Minimum seconds between warnings about one name."""

_Outcome = list[str] | OSError


def no_answer(host: str) -> str:
    """Return the description of a lookup that hangs or has timed out."""
    return f"the name server does not answer for {host}"


class Resolver:
    """Resolver of host names for one event loop. In its methods, `flags` are getaddrinfo(3)'s.

    Args:
        warns: whether to log that the name server does not answer.
        forget_on: errors of getaddrinfo(3) after which a name's last answer must not be reused.
    """

    def __init__(self, *, warns: bool = True, forget_on: Collection[int] = ()) -> None:
        self._warns = warns
        self._forget_on = forget_on
        self._known: dict[str, list[str]] = {}
        self._pending: dict[str, asyncio.Future[_Outcome]] = {}
        self._warned_at: dict[str, float] = {}

    def is_pending(self, host: str) -> bool:
        """Return whether a lookup of this name is in progress."""
        return host in self._pending

    async def resolve(self, host: str, *, flags: int = 0) -> list[str]:
        """Return the current IP addresses of a host. Raises OSError."""
        return _addresses(await asyncio.shield(self._pending.get(host) or self._start(host, flags)))

    async def resolve_or_reuse(
        self, host: str, *, reuse_after: float, timeout: float | None = None, flags: int = 0
    ) -> list[str]:
        """Return the IP addresses of a host; the last ones if the lookup fails or is slow.

        This is RFC 8767's stale data. An answer that comes too late serves the next caller.

        Args:
            reuse_after: seconds to wait for the name server if there is an earlier answer.
            timeout: seconds to wait if there is none; None for no limit.

        Raises:
            OSError: there is neither a new nor an earlier answer.
        """
        lookup = self._pending.get(host) or self._start(host, flags)
        await asyncio.wait([lookup], timeout=reuse_after if host in self._known else timeout)
        if host in self._known:
            return self._known[host]
        if not lookup.done():
            raise OSError(no_answer(host))
        return _addresses(lookup.result())

    def _start(self, host: str, flags: int) -> asyncio.Future[_Outcome]:
        loop = asyncio.get_running_loop()
        lookup = self._pending[host] = loop.create_future()
        timer = loop.call_later(SLOW, lambda: self._warn(host, loop.time()))

        def work() -> None:
            outcome = _look_up(host, flags)
            with suppress(RuntimeError):  # the loop is closed, so the result has no receiver
                loop.call_soon_threadsafe(finish, outcome)

        def finish(outcome: _Outcome) -> None:
            timer.cancel()
            if isinstance(outcome, list):
                self._known[host] = outcome
            elif isinstance(outcome, socket.gaierror) and outcome.errno in self._forget_on:
                self._known.pop(host, None)
            elif isinstance(outcome, socket.gaierror) and outcome.errno == socket.EAI_AGAIN:
                self._warn(host, loop.time())
                outcome = socket.gaierror(outcome.errno, f"{no_answer(host)}: {outcome.strerror}")
            self._pending.pop(host).set_result(outcome)

        try:
            threading.Thread(target=work, name="raftcoord-resolver", daemon=True).start()
        except RuntimeError as error:
            text = (
                f"Python cannot start the thread that looks up {host} ({error}): the process is"
                " exiting or at its limit of threads; let the main thread wait for this work, or"
                " raise the limit"
            )
            finish(_failure(text))
        return lookup

    def _warn(self, host: str, now: float) -> None:
        if self._warns and now - self._warned_at.get(host, -inf) >= WARNING_INTERVAL:
            self._warned_at[host] = now
            _log.warning("%s", no_answer(host))


def for_aiohttp(host: str, port: int, addresses: Iterable[str]) -> list[Any]:
    """Return IP addresses as aiohttp's `ResolveResult`, which consensus must not import."""
    return [
        {
            "hostname": host,
            "host": address,
            "port": port,
            "family": socket.AF_INET6 if ":" in address else socket.AF_INET,
            "proto": socket.IPPROTO_TCP,
            "flags": socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
        }
        for address in addresses
    ]


def _addresses(outcome: _Outcome) -> list[str]:
    if isinstance(outcome, OSError):
        raise outcome
    return outcome


def _failure(text: str) -> OSError:
    """Return an error with `strerror`, the only part that aiohttp shows."""
    return socket.gaierror(socket.EAI_FAIL, text)


def _look_up(host: str, flags: int) -> _Outcome:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM, flags=flags)
    except OSError as error:
        return error
    except Exception as error:  # noqa: BLE001  # an invalid name, or gevent's pool has no thread
        return _failure(f"cannot look up {host}: {error}")
    addresses = (
        # The fourth field is the zone, which a link-local IPv6 address needs (RFC 4007 §11).
        f"{ip}%{rest[-1]}" if rest and rest[-1] else ip
        for *_, (ip, _, *rest) in found
        if isinstance(ip, str)  # otherwise it is IPv6, and Python was built without that
    )
    return list(dict.fromkeys(addresses)) or _failure(f"{host} has no usable address")
