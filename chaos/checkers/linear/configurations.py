"""Search configurations: a model state and the steps linearized ahead of their position."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Generic

from chaos.checkers.linear.model import S

MERGE_THRESHOLD = 6
"""Maximum number of configurations with the same state before they are merged."""
Ahead = frozenset[int]
"""Indexes of the steps linearized ahead of their position."""
Trail = tuple[int, ...]
NONE: Ahead = frozenset()


@dataclass(slots=True)
class Configurations(Generic[S]):
    """Set of configurations, grouped by state, that omits dominated ones.

    Args:
        passive: for each required step, whether it never changes the state.
    """

    passive: bytes
    by_state: dict[S, list[tuple[Ahead, Trail]]] = field(default_factory=dict)
    count: int = 0

    def add(self, state: S, ahead: Ahead, trail: Trail) -> bool:
        """Add a configuration unless another dominates it; return whether it was added."""
        there = self.by_state.get(state)
        if there is None:
            self.by_state[state] = [(ahead, trail)]
            self.count += 1
            return True
        for other, _ in there:
            if other == ahead or self._dominates(other, ahead):
                return False
        kept = [other for other in there if not self._dominates(ahead, other[0])]
        self.by_state[state] = [*kept, (ahead, trail)]
        self.count += len(kept) + 1 - len(there)
        return True

    def narrowed(self, most: int) -> Configurations[S]:
        """Return the `most` configurations that are likeliest to lead to a linearization.

        Later responses can rule out any state, so each state gets a place before one gets a second.
        Among equals, the configuration that has used fewer optional steps has more ways left.
        """
        ranked = []
        for state, there in self.by_state.items():
            by_use = sorted((self._used(ahead), at) for at, (ahead, _) in enumerate(there))
            ranked += [(rank, used, state, there[at]) for rank, (used, at) in enumerate(by_use)]
        ranked.sort(key=lambda item: item[:2])
        few: Configurations[S] = Configurations(self.passive)
        for _, _, state, (ahead, trail) in ranked[:most]:
            few.add(state, ahead, trail)
        return few

    def _used(self, ahead: Ahead) -> int:
        """Return the number of optional steps that have taken effect."""
        return sum(number >= len(self.passive) for number in ahead)

    def merge(self) -> bool:
        """Merge configurations of one state that differ only in optional and passive steps.

        The result allows every continuation of its parts, and possibly more. Returns whether any
        were merged.
        """
        before = sum(map(len, self.by_state.values()))
        for state, there in self.by_state.items():
            if len(there) > MERGE_THRESHOLD:
                self.by_state[state] = self._merged(there)
        self.count = sum(map(len, self.by_state.values()))
        return self.count < before

    def _merged(self, there: list[tuple[Ahead, Trail]]) -> list[tuple[Ahead, Trail]]:
        count, passive = len(self.passive), self.passive
        groups: dict[Ahead, tuple[set[int], set[int], Trail]] = {}
        for ahead, trail in there:
            helped = {number for number in ahead if number >= count}
            still = {number for number in ahead if number < count and passive[number]}
            group = groups.setdefault(ahead - helped - still, (still, helped, trail))
            group[0].update(still)
            group[1].intersection_update(helped)
        return [
            (changed.union(still, helped), trail)
            for changed, (still, helped, trail) in groups.items()
        ]

    def _dominates(self, one: Ahead, other: Ahead) -> bool:
        """Return whether `one` differs only by fewer optional steps and more passive steps."""
        count, passive = len(self.passive), self.passive
        return all(number >= count for number in other - one) and all(
            number < count and passive[number] for number in one - other
        )
