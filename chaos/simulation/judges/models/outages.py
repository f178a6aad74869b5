"""The rules that keep a backlog or an outage from filling the cluster, from level 10 on.

- A queued run begins exactly if its saga's unfinished queued runs weigh at most half of the free
  space for transactions. A run weighs nothing from the pause of a step until that step's vote or
  the decision.
- Under pressure, a report of a failure leaves only the last attempt, and the one with the vote.
- A report is rejected exactly if it is a participant's first, and there is no free space. A pause
  is never rejected.

`BudgetModel` checks claims and the reserve, and `TransactionModel` the timeouts of queued runs.
"""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple

from chaos.simulation.judges.base import BUDGET
from chaos.simulation.judges.models.due_runs import is_current, saga_of
from chaos.simulation.judges.models.model import Entry, Model
from chaos.simulation.judges.models.sagas import SagaModel
from chaos.simulation.violation import Violation
from raftcoord.commands import OUTAGES, BeginTransaction, ReportFailure, TransactionAnswer
from raftcoord.errors import LimitReached
from raftcoord.machine.machine import Machine

LIGHTEST_RUN, HEAVIEST_RUN = 4_096, 4_200
"""Bounds on the weight of a queued run of the workloads, which have no `meta`."""
PRESSURE_PERCENT = 75
WITHHOLDING_PERCENT = 105
_FEATURE = "transactions"


def is_above(machine: Machine, percent: int) -> bool:
    """Return whether the state is larger than this share of the budget."""
    budget = machine.budget.limit("memory")
    return budget is not None and machine.budget.used * 100 > budget * percent


def is_withholding(machine: Machine) -> bool:
    """Return whether a node may withhold the runs that have not completed a step."""
    return is_above(machine, WITHHOLDING_PERCENT)


class _Space(NamedTuple):
    """The transactions' bytes after a log entry.

    Attributes:
        until: the cluster time of the next deadline, which may free some.
    """

    used: int
    free: int
    until: float


class OutageModel(Model):
    """The windows and the reports. Space is known only for the first command of a log entry."""

    def __init__(self, sagas: SagaModel) -> None:
        self._sagas = sagas
        self._windows: dict[str, set[int]] = defaultdict(set)
        self._with_history: set[tuple[int, str]] = set()
        self._waits: dict[int, set[str]] = defaultdict(set)
        self._space: _Space | None = None

    def read(self, entry: Entry) -> None:
        space, self._space = self._space, _space_after(entry)
        if space is not None and space.until <= entry.now:
            space = None
        command = entry.command
        if isinstance(command, BeginTransaction) and command.queued and space is not None:
            self._check_window(entry, saga_of(command.key), space)
        elif isinstance(command, ReportFailure) and command.pause:
            self._pause(entry, command)
        elif isinstance(command, ReportFailure):
            self._check_report(entry, command, space)
        for number, saga in self._sagas.changed.items():
            if saga.begin.queued:
                is_waiting = saga.decision is None and self._waits[number] - saga.votes.keys()
                window = self._windows[saga_of(saga.begin.key)]
                (window.discard if saga.finished or is_waiting else window.add)(number)

    def _check_window(self, entry: Entry, saga: str, space: _Space) -> None:
        reply, runs = entry.reply, len(self._windows[saga])
        text = f"{saga} has {runs} queued runs beside {space.free} free bytes, and the next is"
        if isinstance(reply, TransactionAnswer) and runs * LIGHTEST_RUN > space.free / 2:
            raise Violation(BUDGET, f"{text} admitted")
        is_full = isinstance(reply, LimitReached) and reply.fields["reason"] == "window"
        if is_full and runs * HEAVIEST_RUN <= space.free / 2:
            raise Violation(BUDGET, f"{text} rejected")

    def _pause(self, entry: Entry, report: ReportFailure) -> None:
        if isinstance(entry.reply, LimitReached):
            raise Violation(BUDGET, f"a pause of run {report.id} is rejected")
        saga = self._sagas.latest.get(report.id)
        if saga is not None and report.decision is None and is_current(saga, report, entry.reply):
            self._waits[report.id].add(report.participant)
            self._windows[saga_of(saga.begin.key)].discard(report.id)

    def _check_report(self, entry: Entry, report: ReportFailure, space: _Space | None) -> None:
        saga, name = self._sagas.latest.get(report.id), report.participant
        if saga is None or saga.finished or saga.begin.callbacks:
            return
        text, key = f"a failure of {name} in run {report.id}", (report.id, name)
        is_first = key not in self._with_history
        if isinstance(entry.reply, LimitReached):
            if not is_first or (space is not None and space.free):
                raise Violation(BUDGET, f"{text} is rejected, although it has the space")
            return
        has_ended = name in (saga.acked if report.decision else saga.votes)
        was_open = saga.decision is None or report.id in self._sagas.changed
        is_due = was_open if report.decision is None else report.decision == saga.decision
        if not isinstance(entry.reply, TransactionAnswer) or has_ended or not is_due:
            return
        history = entry.machine.transactions.progress.attempts.get(key)
        if history is None:
            return
        self._with_history.add(key)
        if space is None or not entry.last:
            return
        kept = sum(not attempt.is_vote for attempt in history.attempts)
        if is_first and not space.free and len(history.attempts) == 1:
            raise Violation(BUDGET, f"{text} begins a history without free space")
        if kept > 1 and space.used * 100 >= (space.used + space.free) * PRESSURE_PERCENT:
            raise Violation(BUDGET, f"{text} leaves {kept} attempts under pressure")


def _space_after(entry: Entry) -> _Space | None:
    """Return the space after a command, or None if it is unknown or unlimited."""
    machine = entry.machine
    free = machine.budget.free(_FEATURE) if entry.last and machine.level >= OUTAGES else None
    if free is None:
        return None
    return _Space(machine.transactions.bytes, free, machine.next_deadline() or float("inf"))
