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

from chaos.checkers.linear import deals, locks, rings, transactions
from chaos.checkers.linear.search import find_order
from chaos.checkers.linear.steps import Found, Model, Step
from chaos.checkers.passing import calm_time
from chaos.checkers.violation import Undecided, Violation, shown
from chaos.history import History

S = TypeVar("S", bound=Hashable)
Object = tuple[str, Model[S], list[Step[S]]]
SHOWN_STATES = 3
HELD = 15.0
"""Seconds of fault-free operation after which a request with an unknown outcome has taken effect or
never will. A gateway gives up after 5.
"""


def judge_locks(history: History) -> Iterator[Violation | Undecided]:
    """Check each lock of /v1 and of the simple protocol."""
    return _judge(history, locks.objects_of(history))


def judge_rings(history: History) -> Iterator[Violation | Undecided]:
    return _judge(history, rings.objects_of(history))


def judge_transactions(history: History) -> Iterator[Violation | Undecided]:
    """Check each transaction with an acknowledged begin."""
    return _judge(history, transactions.objects_of(history))


def judge_deals(history: History) -> Iterator[Violation | Undecided]:
    """Check each transaction key of the simple protocol."""
    return _judge(history, deals.objects_of(history))


JUDGES: dict[str, Callable[[History], Iterable[Violation | Undecided]]] = {
    "linear locks": judge_locks,
    "linear rings": judge_rings,
    "linear transactions": judge_transactions,
    "linear simple transactions": judge_deals,
}


def _judge(history: History, objects: Iterable[Object[S]]) -> Iterator[Violation | Undecided]:
    calm = calm_time(history)
    for name, model, steps in objects:
        for step in steps:
            if step.optional:
                step.until = calm.after(step.begin, HELD)
        said = _by_revision(name, model, steps)
        if said is not None:
            yield said


def _by_revision(name: str, model: Model[S], steps: list[Step[S]]) -> Violation | Undecided | None:
    strict: Found[S] | None = None
    if all(step.optional or step.operation.revision is not None for step in steps):
        strict = find_order(model, steps, "revision")
        if strict.word == "linearizable":
            return None
    found = find_order(model, steps)
    if found.word == "not linearizable":
        return _violation("not linearizable", "order", name, model, found)
    if strict is not None and strict.word == "not linearizable":
        return _violation("not in the order of revisions", "order by revision", name, model, strict)
    if found.word == "linearizable":
        return None
    return Undecided(name, f"{name}: undecided after {found.visited} configurations")


def _violation(rule: str, order: str, name: str, model: Model[S], found: Found[S]) -> Violation:
    at = found.at
    assert at is not None
    states = "; or ".join(sorted(map(model.words, found.states))[:SHOWN_STATES])
    said = at.slug or at.outcome
    text = f"{name}: no {order} allows {at.kind} to return {said}; previous state: {states}"
    return Violation(rule, text, shown(*found.before, at))
