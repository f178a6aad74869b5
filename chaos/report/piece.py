"""The piece of history that shows a violation: its operations, and the faults around them."""

from __future__ import annotations

from chaos.checkers import Violation
from chaos.history import FOREVER, SECOND, Fault, History, Operation

FAULTS = 12
"""Maximum number of faults in an excerpt."""


def excerpt(history: History, violation: Violation) -> list[Operation | Fault]:
    """Return a violation's evidence and the surrounding faults, in time order.

    Faults are included from one second before the first operation to the end of the last.
    """
    spans = [(item.begin, item.end) for item in violation.operations]
    near: list[Fault] = list(violation.faults)
    if spans:
        first = min(at for at, _ in spans) - SECOND
        last = max(max(at, end) for at, end in spans if end != FOREVER or at == spans[-1][0])
        near += [item for item in history.faults if first <= item.at <= last and item not in near]
    return sorted([*violation.operations, *near[:FAULTS]], key=time_of)


def time_of(item: Operation | Fault) -> int:
    """Return the start time in nanoseconds."""
    return item.begin if isinstance(item, Operation) else item.at
