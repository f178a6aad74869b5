"""Families of leases, such as `stock/*`, which take turns at having a holder frozen.

A holder that is chosen at random belongs to the family with the most and the longest leases, such
as the locks on a saga's runs. A rare, short lock would never be tested.

The next turn goes to the family that has had the fewest, and so was overtaken least. A turn that
fails counts too. Otherwise a family without rivals would get all of them.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Iterable

from raftcoord.local.chaos.leases import Lease

MOST_LISTED = 8
"""Families that a line of the summary names."""
LONGEST_NAME = 60
"""Characters of a family's name that the summary shows."""
_VARYING_PART = re.compile(r"(?<=[/:])[^/:]+$|[^\W_]*\d[\w-]*")
"""The last part of a path, or an id elsewhere, as in `order-17` or `orders/17/lock`."""


def family_of(lease: Lease) -> str:
    """Return the lease's subject, with `*` for the parts that vary within a family."""
    return _VARYING_PART.sub("*", lease.subject)


class Families:
    """The families that a run has seen.

    Attributes:
        turns: by family, how often a holder was frozen, or searched for in vain.
        overtaken: by family, how often a frozen holder was overtaken. 0 if it was only seen.
    """

    def __init__(self) -> None:
        self.turns: Counter[str] = Counter()
        self.overtaken: Counter[str] = Counter()
        self._expires_in: dict[str, float] = {}

    def see(self, leases: Iterable[Lease]) -> None:
        """Let the families of these leases take turns."""
        for lease in leases:
            family = family_of(lease)
            self.overtaken.setdefault(family, 0)
            self._expires_in[family] = lease.expires_at - time.monotonic()

    def due(self, deadline: float) -> set[str]:
        """Return the families with the fewest turns, of those whose leases expire by `deadline`."""
        left = deadline - time.monotonic()
        in_time = [family for family, seconds in self._expires_in.items() if seconds < left]
        fewest = min((self.turns[family] for family in in_time), default=0)
        return {family for family in in_time if self.turns[family] == fewest}

    def skip(self, families: Iterable[str]) -> None:
        """End the turn of families whose holders were not caught."""
        for family in families:
            self.turns[family] += 1
            # A lock that is taken only at the start must not delay every later search.
            del self._expires_in[family]

    def summary(self) -> list[str]:
        """Return at most two lines: the families that were overtaken, and the others."""
        ranked = self.overtaken.most_common()
        counted = [f"{family[:LONGEST_NAME]} ({count})" for family, count in ranked if count]
        missed = [family[:LONGEST_NAME] for family, count in ranked if not count]
        lines = {"overtaken by family": counted, "seen, but never overtaken": missed}
        return [f"{title}: {_listing(items)}" for title, items in lines.items() if items]


def _listing(items: list[str]) -> str:
    rest = f", and {len(items) - MOST_LISTED} more" if len(items) > MOST_LISTED else ""
    return ", ".join(items[:MOST_LISTED]) + rest
