"""Per-caller rate limit: requests per second, plus a burst.

This is the generic cell rate algorithm (ITU-T I.371). It stores one number per caller: the time up
to which the allowance is used. Idle callers need no entry. Requests with priority (see
`Route.priority`) have a separate allowance of the same size.
"""

import ipaddress
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from raftcoord.consensus.transport.peers import is_ip
from raftcoord.errors import RateLimited
from raftcoord.server.addresses import normalize

MAX_CALLERS: Final = 10_000
"""Callers tracked individually; any further callers share one allowance."""
SWEEP_INTERVAL: Final = 1.0
"""Minimum seconds between sweeps for idle callers."""
_IPV6_NETWORK: Final = 64
"""Prefix length of the IPv6 network assigned to one customer (RFC 6177)."""


@lru_cache(maxsize=4_096)
def network(address: str) -> str:
    """Return the rate-limit key of an address: the address itself, or its /64 for IPv6."""
    address = normalize(address)
    if ":" not in address or not is_ip(address):
        return address
    return str(ipaddress.ip_network((address, _IPV6_NETWORK), strict=False))


class Quotas:
    """Rate limiter for all callers of one node.

    Args:
        rate: requests per second allowed per caller.
        burst: requests that a caller may send at once.
        now: monotonic clock in seconds.

    Attributes:
        refused: total number of rejected requests.
    """

    def __init__(self, rate: int, burst: int, now: Callable[[], float]) -> None:
        self._rate = rate
        self._burst = burst / rate
        self._now = now
        self._used: dict[tuple[str, bool], float] = {}
        self._swept = now()
        self.refused = 0

    def __len__(self) -> int:
        return len(self._used)

    def take(self, caller: str, *, priority: bool) -> None:
        """Charge one request to the caller. Raises RateLimited if the allowance is used up."""
        now, key = self._now(), (caller, priority)
        used = self._used.get(key)
        if used is None and len(self._used) >= MAX_CALLERS:
            key = self._key_when_full(key, now)
            used = self._used.get(key)
        used = (now if used is None or used < now else used) + 1 / self._rate
        early = used - self._burst - now
        if early > 1e-9:
            self.refused += 1
            raise RateLimited(
                f"more than {self._rate} requests per second from one caller; retry in {early:.3f}"
                " s",
                limit=self._rate,
                retry_after=round(early, 3),
            )
        self._used[key] = used

    def _key_when_full(self, key: tuple[str, bool], now: float) -> tuple[str, bool]:
        if now - self._swept >= SWEEP_INTERVAL:
            self._swept = now
            self._used = {key: used for key, used in self._used.items() if used > now}
            if len(self._used) < MAX_CALLERS:
                return key
        return "", key[1]
