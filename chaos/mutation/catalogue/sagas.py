"""Mutations of sagas, TCC and reliable messages."""

from typing import Any

from chaos.mutation.focus import KILLS, SNAPSHOTS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

_STEPS = "machine.transactions.steps"
_TRANSACTIONS = "machine.transactions.transactions:Transactions"
_PROGRESS = "machine.transactions.progress:ProgressTable"
_NOTIFIER = "server.saga_callbacks.notifier:DecisionNotifier"
_DIALECT = "server.saga_callbacks.messages:NativeDialect"


def _saga(name: str, breaks: str, edit: Edit, focus: dict[str, Any] = KILLS) -> Mutation:
    return Mutation(name, "sagas", breaks, (edit,), within=10, base="sagas", focus=focus)


MUTATIONS = (
    _saga(
        "steps-overlap",
        "The leader requests a step before the previous one has voted.",
        Edit(f"{_STEPS}:active", "reached(record, order)", "missing[:2]"),
    ),
    _saga(
        "undo-first-step-first",
        "Steps are undone in their original order.",
        Edit(f"{_STEPS}:active", 'else "backward"', 'else "forward"'),
    ),
    _saga(
        "failing-undo-blocks",
        "A failing undo blocks those of earlier steps.",
        Edit(f"{_STEPS}:_blocking", "callback.attempts == 0", "True"),
    ),
    _saga(
        "current-step-not-undone",
        "An abort skips the step that was requested but has not voted.",
        Edit(f"{_STEPS}:unaffected", ".difference(reached(record, order))", ""),
    ),
    _saga(
        "early-voter-not-undone",
        "An abort skips a participant that voted before its turn.",
        Edit(f"{_STEPS}:unaffected", "set(record.missing())", "set(record.names())"),
    ),
    _saga(
        "saga-confirmed",
        "The participants of a saga receive its commit.",
        Edit(f"{_STEPS}:unaffected", "if name in callbacks", "if False"),
    ),
    _saga(
        "unacknowledged-abort-expires",
        "An abort is deleted after its retention, although an undo is pending.",
        Edit(
            f"{_TRANSACTIONS}._decide",
            'self._deadlines.disarm(("transaction", number))',
            'self._deadlines.arm(("transaction", number), self._store.time'
            ' + (record.retention if decision == "abort" else bounds.RETENTION_MAX))',
        ),
    ),
    _saga(
        "failed-step-counts-as-failed-undo",
        "The failures of a step survive the decision, so earlier steps are undone too soon.",
        Edit(f"{_TRANSACTIONS}._decide", "self.callbacks.reset(number, decided.names())", "pass"),
    ),
    _saga(
        "results-not-passed-on",
        "A request carries only the latest result.",
        Edit(f"{_DIALECT}._message", "data in progress.results", "data in progress.results[-1:]"),
    ),
    _saga(
        "accepted-counts-as-done",
        "A response of 202 counts as a commit vote.",
        Edit(f"{_DIALECT}.verdict", "response.status", "{202: 200}.get(response[0], response[0])"),
    ),
    _saga(
        "next-step-not-planned",
        "The leader does not continue a saga after a vote through the API.",
        Edit(f"{_NOTIFIER}.applied", "in _ADVANCES", 'in _ADVANCES - {"transaction.progress"}'),
        {"faults": {"kill": 0}},  # a new leader would resume the saga
    ),
    _saga(
        "open-sagas-not-resumed",
        "A new leader resumes only the decided transactions.",
        Edit(
            f"{_NOTIFIER}._plan_all",
            "self._plan_active(number)",
            "if self._machine.transactions.table[number].decision: self._plan_active(number)",
        ),
    ),
    _saga(
        "tracked-bytes-leak",
        "A deleted transaction still counts against the limit on bytes.",
        Edit(f"{_PROGRESS}.drop", "self.bytes - old.size", "self.bytes"),
    ),
    _saga(
        "tracked-bytes-unlimited",
        "Transactions begin beyond the limit on bytes.",
        Edit(f"{_PROGRESS}.require_space", "self.bytes + size > limit", "False"),
        {**KILLS, "sizes": {"tracked": 20_000}},
    ),
    _saga(
        "tracked-bytes-lost-by-snapshots",
        "Restoring a snapshot resets the count of bytes.",
        Edit(f"{_TRANSACTIONS}.rebuild", "self.progress.rebuild()", "pass"),
        SNAPSHOTS,
    ),
    _saga(
        "saga-before-the-upgrade",
        "A saga begins while some members do not support it.",
        Edit("commands.versions:_uses", "change.fields", 'change.fields if "ask" not in names'),
        {**KILLS, "old": True, "faults": {"upgrade": 1}},
    ),
)
