"""Linearizability checkers for locks, rings and transactions.

Every operation must appear to take effect at one instant between its invocation and its response,
in an order that the object's model allows. Objects are checked separately: a history is
linearizable exactly if each object's history is (locality, Herlihy and Wing 1990).

If all responses carry a revision, revision order must itself be a linearization, which is stricter.
Real-time orders are searched only if that fails. The search is bounded and reports an object as
undecided when it reaches its limit.

`search`, `steps` and `configurations` implement the search; the other modules are the models.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import TypeVar

from chaos.checkers.common.cluster_time import fault_free_time
from chaos.checkers.linear import locks, rings, simple, transactions
from chaos.checkers.linear.search import find_order
from chaos.checkers.linear.steps import Model, SearchResult, Step
from chaos.checkers.violation import Undecided, Violation, evidence
from chaos.history import History

S = TypeVar("S", bound=Hashable)
Object = tuple[str, Model[S], list[Step[S]]]
SHOWN_STATES = 3
UNKNOWN_OUTCOME_LIMIT = 15.0
"""Seconds of fault-free operation after which a request with an unknown outcome has taken effect or
never will. A gateway gives up after 5.
"""


def check_locks(history: History) -> Iterator[Violation | Undecided]:
    """Check each lock of /v1 and of the simple protocol."""
    return _check(history, locks.objects_of(history))


def check_rings(history: History) -> Iterator[Violation | Undecided]:
    return _check(history, rings.objects_of(history))


def check_transactions(history: History) -> Iterator[Violation | Undecided]:
    """Check each transaction with an acknowledged begin."""
    return _check(history, transactions.objects_of(history))


def check_simple(history: History) -> Iterator[Violation | Undecided]:
    """Check each transaction key of the simple protocol."""
    return _check(history, simple.objects_of(history))


CHECKERS: dict[str, Callable[[History], Iterable[Violation | Undecided]]] = {
    "linear locks": check_locks,
    "linear rings": check_rings,
    "linear transactions": check_transactions,
    "linear simple transactions": check_simple,
}


def _check(history: History, objects: Iterable[Object[S]]) -> Iterator[Violation | Undecided]:
    calm = fault_free_time(history)
    for name, model, steps in objects:
        for step in steps:
            if step.optional:
                step.until = calm.after(step.begin, UNKNOWN_OUTCOME_LIMIT)
        reported = _by_revision(name, model, steps)
        if reported is not None:
            yield reported


def _by_revision(name: str, model: Model[S], steps: list[Step[S]]) -> Violation | Undecided | None:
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
    if found.validity == "linearizable":
        return None
    return Undecided(name, f"{name}: undecided after {found.visited} configurations")


def _violation(
    rule: str, order: str, name: str, model: Model[S], found: SearchResult[S]
) -> Violation:
    at = found.at
    assert at is not None
    states = "; or ".join(sorted(map(model.describe, found.states))[:SHOWN_STATES])
    reported = at.slug or at.outcome
    text = f"{name}: no {order} allows {at.kind} to return {reported}; previous state: {states}"
    return Violation(rule, text, evidence(*found.before, at))
