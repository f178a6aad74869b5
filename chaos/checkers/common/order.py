"""Checks for monotonic numbers: tokens, versions, ids and revisions.

An operation invoked after another one ended must see everything that the earlier one saw.
Concurrent operations do not constrain each other.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from chaos.history import Operation


@dataclass(frozen=True, slots=True)
class Observation:
    """A number observed during an operation.

    Args:
        created: this operation created the number, so no earlier one can have seen it.
    """

    operation: Operation
    number: int
    created: bool = False


def decreases(seen: Iterable[Observation]) -> Iterator[tuple[Observation, Observation]]:
    """Yield pairs (earlier, later) that violate monotonicity, at most one per later observation.

    The later number is either lower, or equal although the later operation created it.
    """
    all_seen = list(seen)
    by_end = sorted(all_seen, key=lambda item: item.operation.end)
    highest: Observation | None = None
    position = 0
    for later in sorted(all_seen, key=lambda item: item.operation.begin):
        while by_end[position].operation.end < later.operation.begin:
            if highest is None or by_end[position].number > highest.number:
                highest = by_end[position]
            position += 1
        if highest is None:
            continue
        if later.number < highest.number or (later.created and later.number == highest.number):
            yield highest, later


def repeats(seen: Iterable[Observation]) -> Iterator[tuple[Observation, Observation]]:
    """Yield pairs of operations that created the same number."""
    writers: dict[int, Observation] = {}
    for item in seen:
        if item.created:
            first = writers.setdefault(item.number, item)
            if first is not item:
                yield first, item
