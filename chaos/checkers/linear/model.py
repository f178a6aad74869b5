"""The sequential model of an object, from which the steps of the search are derived.

A model states each rule once, for a request that is executed. As in etcd's robustness tests, the
version for unknown outcomes follows from it: such a request has any of its effects, or none.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Generic, TypeVar

from chaos.checkers.common.responses import READS
from chaos.history import FOREVER, Operation

S = TypeVar("S", bound=Hashable)
Results = Iterable[tuple[S, str | None]]
"""The possible results of a request: the next state, and the error slug if it is rejected."""


@dataclass(slots=True, eq=False)
class Step(Generic[S]):
    """An operation expressed as a transition of a model.

    Args:
        transition: returns the possible next states; none if the state contradicts the response.
        optional: the outcome is unknown.
        read: the operation changes nothing and was evaluated at its revision.
        limit: see `Model.limit`.
        goal: see `Model.goal`.
        equivalence: see `Model.equivalence`.
        until: latest time at which an optional step can take effect.
    """

    operation: Operation
    transition: Callable[[S], Sequence[S]]
    optional: bool = False
    read: bool = False
    limit: int = FOREVER
    goal: Callable[[S], bool] | None = None
    equivalence: Hashable = None
    until: int = FOREVER


class Model(ABC, Generic[S]):
    """Sequential specification of one object.

    `level`, `limit`, `goal` and `equivalence` are optional hints that shrink the search.

    Attributes:
        initial: the state before any operation.
        rejections: slugs of the errors that depend on the state, unlike `no-leader`.
    """

    initial: S
    rejections: frozenset[str] = frozenset()

    @abstractmethod
    def execute(self, state: S, item: Operation) -> Results[S]:
        """Yield the possible results of a request."""

    @abstractmethod
    def observe(self, state: S, item: Operation) -> S | None:
        """Compare a response with the state after its request.

        Returns:
            The state, completed by facts such as a token; None if the response contradicts it.
        """

    def spontaneous(self, state: S) -> Iterable[tuple[int, S]]:
        """Yield the changes that need no request, as (earliest time, new state)."""
        return ()

    def describe(self, state: S) -> str:
        """Format a state for messages."""
        return repr(state)

    def level(self, state: S) -> int:
        """Return a number that never decreases as the state evolves."""
        return 0

    def limit(self, item: Operation) -> int:
        """Return the highest `level` at which the operation can take effect."""
        return FOREVER

    def goal(self, item: Operation) -> Callable[[S], bool] | None:
        """Return a test of whether a state can still evolve into one that fits the response."""
        return None

    def equivalence(self, item: Operation) -> Hashable:
        """Return a value that is equal for interchangeable requests with an unknown outcome.

        The search uses the oldest of them first, since it fits wherever the others do.
        """
        return None

    def step(self, item: Operation) -> Step[S] | None:
        """Return the step of an operation, or None if it neither changes nor reveals the state."""
        read = item.kind in READS
        if item.ok or (item.outcome == "refused" and item.slug in self.rejections):
            answered = partial(self._answered, item)
            return Step(item, answered, read=read, limit=self.limit(item), goal=self.goal(item))
        if item.outcome != "unknown" or read:
            return None
        return Step(
            item,
            partial(self._unanswered, item),
            optional=True,
            limit=self.limit(item),
            equivalence=self.equivalence(item),
        )

    def _answered(self, item: Operation, state: S) -> list[S]:
        results = self.execute(state, item)
        observed = [self.observe(after, item) for after, slug in results if slug == item.slug]
        return [after for after in observed if after is not None]

    def _unanswered(self, item: Operation, state: S) -> list[S]:
        return [after for after, _ in self.execute(state, item) if after != state]
