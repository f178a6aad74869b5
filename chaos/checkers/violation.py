"""Results of a checker."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from chaos.history import Fault, History, Operation


@dataclass(frozen=True)
class Violation:
    """A rule that the history breaks.

    Args:
        rule: short name of the rule.
        text: one sentence with the expected and the observed behaviour.
        operations: the few operations that prove it.
        faults: the nemesis events that prove it.
    """

    rule: str
    text: str
    operations: tuple[Operation, ...] = ()
    faults: tuple[Fault, ...] = ()


@dataclass(frozen=True)
class Undecided:
    """An object of unknown validity, because a checker reached its limit.

    Args:
        of: name of the object.
        text: one sentence of explanation.
    """

    of: str
    text: str


Checker = Callable[[History], Iterable[Violation | Undecided]]


def evidence(*operations: Operation | None) -> tuple[Operation, ...]:
    """Return the distinct operations in invocation order, skipping None."""
    there: dict[str, Operation] = {item.id: item for item in operations if item is not None}
    return tuple(sorted(there.values(), key=lambda item: item.begin))
