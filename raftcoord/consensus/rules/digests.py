"""Detection of diverged members by comparing state digests at checkpoints.

A deterministic machine has the same digest at the same index on every member. A member that differs
from the majority (through a bug or a memory error) must stop before it serves clients.

A checkpoint is an entry at which the revision reaches a multiple of `CHECKPOINT`. Members whose
revisions differ never share such an entry, as after a split into two histories. So an entry is also
a checkpoint if its index is such a multiple, or if it has no command, like a new leader's first.
"""

from collections import Counter
from collections.abc import Iterable

CHECKPOINT = 1_000
"""Most commands between two comparisons."""

_KEPT = 64


class Digests:
    """Digests of this node and its peers at recent checkpoints."""

    def __init__(self) -> None:
        self._reported: dict[int, dict[str, int]] = {}
        self._last_of: dict[str, int] = {}
        self.last: tuple[int, int] | None = None

    def mark(self, me: str, index: int, digest: int | None) -> None:
        """Note that this node applied the entry `index`, which is a checkpoint.

        Args:
            digest: None while this node must neither send nor compare digests.
        """
        self.last = None if digest is None else (index, digest)
        if digest is not None:
            self.report(me, index, digest)

    def report(self, member: str, index: int, digest: int) -> bool:
        """Record a member's digest. Return whether there is something new to compare."""
        if self.last is None or self._last_of.get(member) == index:
            return False
        self._last_of[member] = index
        if index not in self._reported:
            if len(self._reported) >= _KEPT:
                del self._reported[min(self._reported)]
            self._reported[index] = {}
        self._reported[index][member] = digest
        return True

    def forget(self, member: str) -> None:
        """Discard the digests of a member that may have restarted."""
        self._last_of.pop(member, None)
        for reported in self._reported.values():
            reported.pop(member, None)

    def diverged(self, voters: frozenset[str]) -> Iterable[tuple[str, int]]:
        """Yield (member, index) for each digest that differs from a majority of the voters."""
        for index, reported in self._reported.items():
            if len(set(reported.values())) < 2:
                continue
            counts = Counter(reported[voter] for voter in sorted(voters) if voter in reported)
            digest, votes = counts.most_common(1)[0] if counts else (0, 0)
            if 2 * votes > len(voters):
                for member, theirs in sorted(reported.items()):
                    if theirs != digest:
                        yield member, index
