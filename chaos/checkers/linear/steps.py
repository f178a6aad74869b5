"""Input and result types of the linearizability search."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass
from typing import Generic, Literal, TypeVar

from chaos.history import FOREVER, Operation

S = TypeVar("S", bound=Hashable)
Validity = Literal["linearizable", "not linearizable", "undecided"]


@dataclass(slots=True, eq=False)
class Step(Generic[S]):
    """An operation expressed as a model transition.

    Args:
        transition: returns the possible next states; none if the state contradicts the response.
        optional: the outcome is unknown.
        read: the operation changes nothing and was evaluated at its revision.
        limit: highest `Model.level` at which the step can apply.
        reachable: returns whether a state can still evolve into one that allows the step.
        equivalence: optional steps with the same value are interchangeable. The oldest is used
            first, since it fits wherever the others do.
        until: latest time at which an optional step can take effect.
    """

    operation: Operation
    transition: Callable[[S], Sequence[S]]
    optional: bool = False
    read: bool = False
    limit: int = FOREVER
    reachable: Callable[[S], bool] | None = None
    equivalence: Hashable = None
    until: int = FOREVER

    @property
    def begin(self) -> int:
        """Time of the invocation."""
        return self.operation.begin

    @property
    def end(self) -> int:
        """Time of the response; does not bound an optional step."""
        return self.operation.end


@dataclass(frozen=True)
class Model(Generic[S]):
    """Sequential specification of an object.

    Args:
        initial: the state before any operation.
        spontaneous: returns the changes possible without a request, as (earliest time, new state).
        level: returns a number that never decreases as the state evolves.
        describe: formats a state for messages.
    """

    initial: S
    spontaneous: Callable[[S], Iterable[tuple[int, S]]] = lambda state: ()
    level: Callable[[S], int] = lambda state: 0
    describe: Callable[[S], str] = repr


@dataclass(frozen=True)
class SearchResult(Generic[S]):
    """Result of a search.

    Args:
        at: the operation that could not be linearized, if any.
        states: the states reached before it.
        before: the last few operations leading to the first of these states.
        visited: number of configurations visited.
    """

    validity: Validity
    at: Operation | None = None
    states: tuple[S, ...] = ()
    before: tuple[Operation, ...] = ()
    visited: int = 0


def position_by_time(step: Step[S]) -> tuple[int, ...]:
    """Return the sort key for real-time order."""
    return step.end, step.begin


def position_by_revision(step: Step[S]) -> tuple[int, ...]:
    """Return the sort key for revision order; within a revision the write comes first."""
    revision = step.operation.revision
    assert revision is not None
    return revision, step.read or not step.operation.ok, step.end
