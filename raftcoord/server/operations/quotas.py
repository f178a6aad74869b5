"""How often one caller may ask: so many requests a second, and a burst that he has saved up.

For each caller one number is kept, the time up to which he has used up what he may (the generic
cell rate algorithm, ITU-T I.371). Who has used up nothing needs none, so the table forgets who is
quiet. What keeps the living alive, lets go of something or decides has as much room again.
"""

import ipaddress
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from raftcoord.consensus.transport.peers import is_ip
from raftcoord.errors import RateLimited
from raftcoord.server.addresses import normal

MOST: Final = 10_000
"""Callers that are told apart; where there are more, the others share what one may."""
SWEEP: Final = 1.0
"""Seconds between two looks for callers who can be forgotten."""
VITAL: Final = (
    *("/keepalive", "/release", "locks:release", "/refresh", "/resign", "/cancel"),
    *("/votes", "/commit", "/rollback", "/acks", "/ack"),
    *("/livez", "/readyz", "/metrics", "/v1/status", "/v1/cluster", "/v1/cluster/transfer"),
)
"""Ends of the targets of what has room of its own."""
_IPV6_NETWORK: Final = 64
"""Bits of an address that one customer of a network has (RFC 6177)."""


def is_vital(method: str, target: str) -> bool:
    """Whether a request keeps something alive, lets go of it, decides, or looks after the node."""
    return (
        target.endswith(VITAL)
        or method == "DELETE"
        or (target.startswith("/lock?") and "expire=0&" in f"{target}&")
    )


@lru_cache(maxsize=4_096)
def network(address: str) -> str:
    """Whom an address stands for: itself, or the network that an IPv6 address is one of."""
    address = normal(address)
    if ":" not in address or not is_ip(address):
        return address
    return str(ipaddress.ip_network((address, _IPV6_NETWORK), strict=False))


class Quotas:
    """What each caller of a door has used up.

    Args:
        rate: requests a second. burst: that may come at once.
        now: seconds of a clock that never falls.

    Attributes:
        refused: requests, so far.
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

    def take(self, caller: str, *, vital: bool) -> None:
        """Let him ask once more. Raises RateLimited."""
        now, key = self._now(), (caller, vital)
        used = self._used.get(key)
        if used is None and len(self._used) >= MOST:
            key = self._key_in_a_crowd(key, now)
            used = self._used.get(key)
        used = (now if used is None or used < now else used) + 1 / self._rate
        early = used - self._burst - now
        if early > 1e-9:
            self.refused += 1
            raise RateLimited(
                f"more than {self._rate} requests a second of one caller; ask again in"
                f" {early:.3f} s",
                limit=self._rate,
                retry_after=round(early, 3),
            )
        self._used[key] = used

    def _key_in_a_crowd(self, key: tuple[str, bool], now: float) -> tuple[str, bool]:
        if now - self._swept >= SWEEP:
            self._swept = now
            self._used = {key: used for key, used in self._used.items() if used > now}
            if len(self._used) < MOST:
                return key
        return "", key[1]
