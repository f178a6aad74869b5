"""Linearizability: the check of a history against the models of its objects.

Every operation must appear to take effect at one instant between its invocation and its response,
in an order that the object's model allows. Objects are checked separately: a history is
linearizable exactly if each object's history is (locality, Herlihy and Wing 1990).

If all responses carry a revision, revision order must itself be a linearization, which is stricter.
Real-time orders are searched only if that fails. The search is bounded and reports an object as
undecided when it reaches its limit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from chaos.checkers.common.cluster_time import fault_free_time
from chaos.checkers.linear.model import Model, S, Step
from chaos.checkers.linear.search import SearchResult, find_order
from chaos.checkers.violation import Checker, Undecided, Violation, evidence
from chaos.history import History, Operation

Objects = Iterator[tuple[str, Model[S], Iterable[Operation]]]
"""The name, model and operations of each object of one kind."""
SHOWN_STATES = 3
UNKNOWN_OUTCOME_LIMIT = 15.0
"""Seconds of fault-free operation after which a request with an unknown outcome has taken effect or
never will. A gateway gives up after 5.
"""


def linearizable(objects_of: Callable[[History], Objects[S]]) -> Checker:
    """Return the checker for the objects that `objects_of` finds in a history."""

    def check(history: History) -> Iterator[Violation | Undecided]:
        calm = fault_free_time(history)
        for name, model, operations in objects_of(history):
            steps = [step for step in map(model.step, operations) if step is not None]
            for step in steps:
                if step.optional:
                    step.until = calm.after(step.operation.begin, UNKNOWN_OUTCOME_LIMIT)
            finding = _check_object(name, model, steps)
            if finding is not None:
                yield finding

    return check


def _check_object(name: str, model: Model[S], steps: list[Step[S]]) -> Violation | Undecided | None:
    strict: SearchResult[S] | None = None
    if all(step.optional or step.operation.revision is not None for step in steps):
        strict = find_order(model, steps, "revision")
        if strict.validity == "linearizable":
            return None
    found = find_order(model, steps)
    if found.validity == "not linearizable":
        return _violation("not linearizable", "order", name, model, found)
    if strict is not None and strict.validity == "not linearizable":
        return _violation("not in the order of revisions", "order by revision", name, model, strict)
    if found.at is None:
        return None
    return Undecided(name, f"the search reached its limit at operation {found.at.id}")


def _violation(
    rule: str, order: str, name: str, model: Model[S], found: SearchResult[S]
) -> Violation:
    at = found.at
    assert at is not None
    states = "; or ".join(sorted(map(model.describe, found.states))[:SHOWN_STATES])
    reported = at.slug or at.outcome
    text = f"{name}: no {order} allows {at.id} to return {reported}; previous state: {states}"
    return Violation(rule, text, evidence(*found.before, at))
