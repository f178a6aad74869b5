"""Checks for monotonic numbers: tokens, versions, ids and revisions.

An operation invoked after another one ended must see everything that the earlier one saw.
Concurrent operations do not constrain each other.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from chaos.checkers.violation import Violation, evidence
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


def check_increasing(what: str, seen: list[Observation], of: str = "") -> Iterator[Violation]:
    """Check that a number never decreases and is not created twice.

    Args:
        what: name of the number, such as "token".
        of: the object that the numbers belong to; empty for the whole cluster.
    """
    where = f" of {of}" if of else ""
    for earlier, later in _decreases(seen):
        text = f"{what} {later.number}{where} was returned after {earlier.number}"
        yield Violation(f"{what}s decrease", text, evidence(earlier.operation, later.operation))
    for first, second in _repeats(seen):
        text = f"{what} {first.number}{where} was assigned twice"
        yield Violation(f"{what} repeated", text, evidence(first.operation, second.operation))


def _decreases(seen: list[Observation]) -> Iterator[tuple[Observation, Observation]]:
    """Yield pairs (earlier, later) that violate monotonicity, at most one per later observation.

    The later number is either lower, or equal although the later operation created it.
    """
    by_end = sorted(seen, key=lambda item: item.operation.end)
    highest: Observation | None = None
    position = 0
    for later in sorted(seen, key=lambda item: item.operation.begin):
        while by_end[position].operation.end < later.operation.begin:
            if highest is None or by_end[position].number > highest.number:
                highest = by_end[position]
            position += 1
        if highest is None:
            continue
        if later.number < highest.number or (later.created and later.number == highest.number):
            yield highest, later


def _repeats(seen: list[Observation]) -> Iterator[tuple[Observation, Observation]]:
    """Yield pairs of operations that created the same number."""
    writers: dict[int, Observation] = {}
    for item in seen:
        if item.created:
            first = writers.setdefault(item.number, item)
            if first is not item:
                yield first, item
