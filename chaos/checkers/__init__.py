"""Checkers: functions from a history to the violations of one set of rules.

- `linear`: the linearizability search, with models of locks, rings and transactions.
- `resources`: rules about one kind of resource that the search does not cover.
- `counters`, `idempotency`, `revisions`, `recovery`, `coverage`: rules about the whole history.
- `common`: response parsing and reasoning about time, shared by the checkers.

Every checker is sound: it accepts any history that a correct cluster can produce. A request with an
unknown outcome may take effect at any time after it was sent, or never. A check cannot pass
vacuously: the verdict counts acknowledged requests, a history without any is a violation, and a
search that reaches its limit is reported as undecided.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from chaos.checkers import counters, coverage, idempotency, linear, recovery, revisions
from chaos.checkers.recovery import Recovery, Window, windows
from chaos.checkers.resources import (
    elections,
    expiry,
    guards,
    handoff,
    locks,
    members,
    queues,
    rings,
    sessions,
    shared_locks,
    transactions,
    watches,
)
from chaos.checkers.violation import Undecided, Violation
from chaos.history import History, Outcome

Checker = Callable[[History], Iterable[Violation | Undecided]]

CHECKERS: dict[str, Checker] = {
    "locks": locks.check,
    "sessions": sessions.check,
    "rings": rings.check,
    "remade rings": rings.check_recreated,
    "handoff": handoff.check,
    "transactions": transactions.check,
    "guards": guards.check,
    "lateness": expiry.check,
    "queues": queues.check,
    "elections": elections.check,
    "watches": watches.check,
    "keys": idempotency.check,
    "sharing": shared_locks.check,
    "native": locks.check_client_library,
    "members": members.check,
    **linear.CHECKERS,
    "counters": counters.check,
    "reads": revisions.check,
    "recovery": recovery.check,
    "answers": coverage.check_responses,
    "coverage": coverage.check_coverage,
}
MAX_VIOLATIONS = 20
"""Maximum number of violations per checker; one bug often causes many."""


@dataclass(frozen=True)
class Verdict:
    """Combined result of all checkers.

    Args:
        violations: violations by checker.
        counts: number of operations by kind and outcome.
        recoveries: recovery time after each kill.
        undecided: objects of unknown validity, by checker.
    """

    violations: dict[str, list[Violation]]
    counts: dict[str, Counter[Outcome]]
    recoveries: list[Recovery]
    undecided: dict[str, list[Undecided]] = field(default_factory=dict)

    @property
    def good(self) -> bool:
        """Whether no violation was found. Objects may still be undecided."""
        return not any(self.violations.values())

    @property
    def summary(self) -> str:
        """The verdict in a few words, for headlines."""
        if count := sum(map(len, self.violations.values())):
            return f"{count} violation{'s' if count > 1 else ''}"
        if count := sum(map(len, self.undecided.values())):
            return f"validity unknown: {count} object{'s' if count > 1 else ''} undecided"
        return "no violation"


def check_history(history: History) -> Verdict:
    """Run all checkers."""
    found: dict[str, list[Violation]] = {}
    undecided: dict[str, list[Undecided]] = {}
    for name, checker in CHECKERS.items():
        found[name] = []
        for finding in checker(history):
            if isinstance(finding, Undecided):
                undecided.setdefault(name, []).append(finding)
            else:
                found[name].append(finding)
            if len(found[name]) >= MAX_VIOLATIONS:
                break
    return Verdict(found, history.counts(), recovery.recoveries(history), undecided)


__all__ = [
    "CHECKERS",
    "Checker",
    "Recovery",
    "Undecided",
    "Verdict",
    "Violation",
    "Window",
    "check_history",
    "windows",
]
