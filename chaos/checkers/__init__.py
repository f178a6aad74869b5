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

from chaos.checkers import (
    counters,
    coverage,
    elections,
    guards,
    handoff,
    keyed,
    late,
    linear,
    locks,
    native,
    queues,
    reads,
    recovery,
    remade,
    rings,
    sessions,
    sharing,
    transactions,
    watches,
)
from chaos.checkers.recovery import Recovery, Window, windows
from chaos.checkers.violation import Undecided, Violation
from chaos.history import History, Outcome

Judge = Callable[[History], Iterable[Violation | Undecided]]

JUDGES: dict[str, Judge] = {
    "locks": locks.judge,
    "sessions": sessions.judge,
    "rings": rings.judge,
    "remade rings": remade.judge,
    "handoff": handoff.judge,
    "transactions": transactions.judge,
    "guards": guards.judge,
    "lateness": late.judge,
    "queues": queues.judge,
    "elections": elections.judge,
    "watches": watches.judge,
    "keys": keyed.judge,
    "sharing": sharing.judge,
    "native": native.judge,
    **linear.JUDGES,
    "counters": counters.judge,
    "reads": reads.judge,
    "recovery": recovery.judge,
    "answers": coverage.judge_answers,
    "coverage": coverage.judge_coverage,
}
SHOWN = 20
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


def judge(history: History) -> Verdict:
    """Run all checkers."""
    found: dict[str, list[Violation]] = {}
    undecided: dict[str, list[Undecided]] = {}
    for name, ask in JUDGES.items():
        found[name] = []
        for said in ask(history):
            if isinstance(said, Undecided):
                undecided.setdefault(name, []).append(said)
            else:
                found[name].append(said)
            if len(found[name]) >= SHOWN:
                break
    return Verdict(found, history.counts(), recovery.recoveries(history), undecided)


__all__ = [
    "JUDGES",
    "Judge",
    "Recovery",
    "Undecided",
    "Verdict",
    "Violation",
    "Window",
    "judge",
    "windows",
]
