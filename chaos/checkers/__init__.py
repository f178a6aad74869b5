"""Checkers: functions from a history to the violations of one set of rules.

- `resources`: the model of each resource, and the rules that a model cannot state.
- `linear`: the base class of models, and the search that checks a history against them.
- `counters`, `idempotency`, `revisions`, `recovery`, `coverage`: rules about the whole history.
- `common`: response parsing and reasoning about time, shared by the checkers.

Every checker is sound: it accepts any history that a correct cluster can produce. A request with an
unknown outcome may take effect at any time after it was sent, or never. A check cannot pass
vacuously: the verdict counts acknowledged requests, a history without any is a violation, and a
search that reaches its limit is reported as undecided. A frequent kind of request that never
succeeds is a violation too, unless a full budget or a low feature level excuses it.

To stay sound, the checkers have these limits:

- An expiry is late after 6 s plus 5 % of the duration. Because cluster time stops without a leader,
  only periods with a successful write every 0.25 s count. This check is off if a run skews clocks
  by more than leases tolerate.
- A retry with an idempotency key continues an earlier attempt. The checkers therefore do not verify
  the length of such a request's wait, its own place in the queue, or that its response reports the
  full lease.
- The state of keys comes from the changes that watches received, starting from a list. After a gap
  in all watches, such as a `resync`, it is unknown until the next complete list.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field, replace

from chaos.checkers import counters, coverage, idempotency, recovery, revisions
from chaos.checkers.linear import linearizable
from chaos.checkers.recovery import Recovery, Window, windows
from chaos.checkers.resources import keys, leases, sessions, watches
from chaos.checkers.resources.locks import elections, library, queues, sharing
from chaos.checkers.resources.locks.model import locks
from chaos.checkers.resources.rings import handoff, members, partitions
from chaos.checkers.resources.rings.model import rings
from chaos.checkers.resources.transactions import guards
from chaos.checkers.resources.transactions.model import transactions
from chaos.checkers.resources.transactions.simple import simple_transactions
from chaos.checkers.violation import Checker, Undecided, Violation
from chaos.history import History, Outcome

CHECKERS: dict[str, Checker] = {
    "locks": linearizable(locks),
    "sessions": sessions.check,
    "rings": linearizable(rings),
    "handoff": handoff.check,
    "partitions": partitions.check,
    "transactions": linearizable(transactions),
    "simple transactions": linearizable(simple_transactions),
    "guards": guards.check,
    "lateness": leases.check,
    "queues": queues.check,
    "elections": elections.check,
    "watches": watches.check,
    "keys": idempotency.check,
    "key-value": keys.check,
    "sharing": sharing.check,
    "native": library.check,
    "members": members.check,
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
                found[name].append(_as_recorded(finding, history))
            if len(found[name]) >= MAX_VIOLATIONS:
                break
    return Verdict(found, history.counts(), recovery.recoveries(history), undecided)


def _as_recorded(violation: Violation, history: History) -> Violation:
    """Replace the operations that a checker has translated by those in the history."""
    ids = {item.id for item in violation.operations}
    return replace(violation, operations=tuple(it for it in history.operations if it.id in ids))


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
