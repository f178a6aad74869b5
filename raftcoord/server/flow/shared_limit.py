"""A limit of one node that no single identity can use up for the others.

Watches, waiters, callbacks and connections are held for minutes, so under a plain limit one team's
leak locks out every other team. A fixed share per identity would prevent that, but it would also
lower the limit of a cluster whose work is all done by one identity. Evicting the largest holder
would break requests that the node has accepted.

So the limit itself stays open to every caller, and a *reserve* lies above it. An identity gets a
place in the reserve only while it holds fewer places in total than are still free. Therefore:

- The identity that has filled the limit gets none of the reserve.
- Any other takes at most half of what it finds free, and leaves the rest to the next one.
- n identities that grow together leave 1/(n + 1) of all places free.
- The total never exceeds the limit plus the reserve.

Callers without an identity cannot be told apart and get no reserve, so without access control this
is a plain limit.

Source: Choudhury, Hahne: Dynamic Queue Length Thresholds for Shared-Memory Packet Switches
(IEEE/ACM Transactions on Networking, 1998).
"""

from math import ceil, inf
from typing import Final

from raftcoord.errors import Overloaded

RESERVE: Final = 1 / 4
"""Size of the reserve in proportion to the limit."""
RESERVE_OF_FILES: Final = 32
"""Largest reserve of connections, and of callbacks. Their limits already use all open files except
`process.RESERVED_FILES`, so both reserves must fit into those."""


class SharedLimit:
    """The places of one limit, counted by identity; "" stands for callers without one.

    Args:
        limit: places that are open to every caller. It may be changed later.
        max_reserve: upper bound on the reserve.

    Attributes:
        used: places in use, including those of the reserve.
    """

    def __init__(self, limit: float, max_reserve: float = inf) -> None:
        self.limit = limit
        self.used = 0
        self._max_reserve = max_reserve
        self._held: dict[str, int] = {}

    @property
    def is_reached(self) -> bool:
        """Whether only the reserve is left."""
        return self.used + 1 > self.limit

    @property
    def capacity(self) -> int:
        """The limit plus the reserve."""
        return int(self.limit + min(ceil(self.limit * RESERVE), self._max_reserve))

    def held_by(self, identity: str) -> int:
        """Return the number of places that an identity holds."""
        return self._held.get(identity, 0)

    def largest_holder(self) -> str:
        """Return the identity with the most places; "" if none is in use."""
        return max(self._held, key=self.held_by, default="")

    def admits(self, identity: str) -> bool:
        """Return whether an identity may take another place."""
        if not self.is_reached:
            return True
        return bool(identity) and self.held_by(identity) < self.capacity - self.used

    def take(self, identity: str) -> bool:
        """Give an identity a place if it may take one, and return whether it got it."""
        if not self.admits(identity):
            return False
        self._add(identity)
        return True

    def assign(self, identity: str) -> None:
        """Count a place that was taken without an identity as this identity's."""
        self.release("")
        self._add(identity)

    def _add(self, identity: str) -> None:
        self.used += 1
        self._held[identity] = self.held_by(identity) + 1

    def release(self, identity: str) -> None:
        """Free one of an identity's places."""
        self.used -= 1
        if rest := self._held.pop(identity) - 1:
            self._held[identity] = rest


def too_many_waiters() -> Overloaded:
    """Return the error for a request that would wait beyond this node's limit."""
    return Overloaded("too many requests are waiting at this node; try again", retry_after=1)
