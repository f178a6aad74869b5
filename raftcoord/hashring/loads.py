"""Consistent hashing with bounded loads: nobody gets much more than its share.

A key goes to the first member from its position on that has room. With m keys placed, this one
included, a member has room for balance × m × its part of all weights, rounded up; so a key of a
full member goes on to the next one, and the others stay where they are. Who says the same loads
gets the same answer, on every node and in every client.

Source: Mirrokni, Thorup, Zadimoghaddam, Consistent Hashing with Bounded Loads (2016) §2, with
weights; `balance` is its c = 1 + ε.
"""

from collections.abc import Mapping
from math import ceil, fsum

from raftcoord.hashring.ring import HashRing

DEFAULT_BALANCE = 1.25
_ROUNDING = 1e-9
"""Tolerance for floating-point error when a capacity is rounded up."""


class Spread:
    """Consistent hashing with bounded loads: no member gets much more than its share.

    A key goes to the first member clockwise that has spare capacity. With m keys placed, including
    this one, a member's capacity is balance × m × its share of the total weight, rounded up. Only
    keys of full members move on. The same loads give the same result on every node and client.

    Source: Mirrokni, Thorup, Zadimoghaddam, Consistent Hashing with Bounded Loads (2016) §2,
    extended with weights; `balance` is its c = 1 + ε.

    Args:
        loads: member → current load, 0 by default. Unknown members are ignored.
        balance: at least 1. Values near 1 spread the load more evenly but move more keys.
    """

    def __init__(
        self, ring: HashRing, loads: Mapping[str, int], balance: float = DEFAULT_BALANCE
    ) -> None:
        self._ring = ring
        self._weights = ring.members
        self._loads = {member: loads.get(member, 0) for member in self._weights}
        self._placed = sum(self._loads.values())
        self._part = balance / fsum(self._weights.values()) if self._weights else 0.0

    def place(self, key: str) -> str | None:
        """Return the member for a key and increment its load; None if the ring is empty."""
        self._placed += 1
        chosen = next((m for m in self._ring.met(key) if self._has_room(m)), None)
        if chosen is None:  # Only ketama members too light to have a point have capacity.
            chosen = self._ring.owner(key)
        if chosen is not None:
            self._loads[chosen] += 1
        return chosen

    def _has_room(self, member: str) -> bool:
        room = ceil(self._part * self._placed * self._weights[member] - _ROUNDING)
        return self._loads[member] < room
