"""Whether one state continues another, judged by the first frames of their snapshots alone.

A name does not tell: a cluster that has lost its data is founded again under the same one. But each
founding leaves a counter with a random value (see `founding`), and a restore keeps all counters. A
state thus lists the foundings of its cluster and of every ancestor.

A founding or restore by a version before 0.2.0 has left no such counter.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple, Self

from raftcoord.machine.store import snapshot

SKIPPED_AFTER: Final = "skipped-after:"
"""Prefix of counters that hold the length of a range of transaction ids, one per founding."""


class Lineage(NamedTuple):
    """The foundings that have led to a state, each as the name and value of its counter."""

    foundings: frozenset[tuple[str, int]]

    @classmethod
    def of(cls, chunks: Iterable[bytes]) -> Self:
        """Read the start of a snapshot. Raises DataDamaged."""
        counters = snapshot.head_of(chunks).counters.items()
        return cls(frozenset(one for one in counters if one[0].startswith(SKIPPED_AFTER)))

    def descends_from(self, other: Self) -> bool:
        """Return whether restores or recoveries have certainly led from the other to this one."""
        return bool(other.foundings) and other.foundings < self.foundings
