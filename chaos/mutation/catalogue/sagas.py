"""Mutations of sagas, TCC and reliable messages."""

from typing import Any

from chaos.mutation.focus import CALM, KILLS, SNAPSHOTS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

_STEPS = "machine.transactions.steps"
_TRANSACTIONS = "machine.transactions.transactions:Transactions"
_PROGRESS = "machine.transactions.progress:ProgressTable"
_NOTIFIER = "server.saga_callbacks.notifier:DecisionNotifier"
_DIALECT = "server.saga_callbacks.messages:NativeDialect"
_REPORTS = "machine.transactions.reports:Reports"
_FINISHED = "machine.transactions.finished:FinishedTable"
_BUSY: dict[str, Any] = {**CALM, "load": 120.0, "sizes": {"in_flight": 100}}
_LEVEL_3: dict[str, Any] = {"old": (3,)}
"""The last level with a limit of its own for tracked transactions."""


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
        _BUSY,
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
        "in-order-undo-overtakes",
        'With undo="in_order", an undo overtakes a failing one.',
        Edit(f"{_STEPS}:_blocking", ' and order.undo == "overtake"', ""),
        _BUSY,
    ),
    _saga(
        "undo-given-up",
        "The limit on attempts to vote also ends the attempts of an undo.",
        Edit("server.saga_callbacks.notifier:_is_exhausted", "plan.voting and ", ""),
        CALM,
    ),
    _saga(
        "vote-attempts-off-by-one",
        "A transaction stays open after the last allowed attempt to vote.",
        Edit(f"{_REPORTS}._limit_attempts", "<= failed", "< failed"),
    ),
    _saga(
        "created-counts-as-failure",
        "A response of 201 is retried.",
        Edit(f"{_DIALECT}.verdict", "_VOTES.get(status)", "_VOTES.get(status != 201 and status)"),
    ),
    _saga(
        "accepted-counts-as-failure",
        "A response of 202 uses up an attempt.",
        Edit(f"{_DIALECT}.verdict", "raise InProgress", "raise NotDelivered"),
    ),
    _saga(
        "abort-on-ignored",
        "A status in abort_on is retried.",
        Edit(f"{_DIALECT}.verdict", "status in attempt.options.abort_on", "False"),
        _BUSY,
    ),
    _saga(
        "retry-after-ignored",
        "The leader retries before the time that the participant has named.",
        Edit(f"{_NOTIFIER}._settle", "max(pause, outcome.retry_after)", "pause"),
        CALM,
    ),
    _saga(
        "dropped-result-hidden",
        "A request does not say that a result was dropped.",
        Edit(f"{_DIALECT}._message", "if step not in results", "if False"),
    ),
    _saga(
        "shrunk-transaction-runs-again",
        "A shrunk transaction loses its key.",
        Edit(
            "machine.transactions.reads:TransactionReads.named",
            "number is None or",
            "number is None or self.stored.finished.shrunk.get(number) or",
        ),
    ),
    _saga(
        "finished-keys-lost-by-snapshots",
        "Restoring a snapshot loses the keys of finished transactions, so they can run again.",
        Edit("machine.transactions.table:TransactionTable.rebuild", "self.finished.named()", "()"),
        SNAPSHOTS,
    ),
    _saga(
        "shrunk-abort-becomes-commit",
        "A shrunk transaction does not keep its decision.",
        Edit(f"{_FINISHED}.shrink", "Remains(record.decision", 'Remains("commit"'),
    ),
    _saga(
        "shared-deadline-too-early",
        "A shared deadline is rounded down, which ends a retention early.",
        Edit("machine.store.expiries:Expiries.add", "+ -ends % rounding", "- ends % rounding"),
    ),
    _saga(
        "tracked-bytes-leak",
        "A deleted transaction still counts against the limit on bytes.",
        Edit(f"{_PROGRESS}.drop", "self.bytes - old.size", "self.bytes"),
        {**KILLS, **_LEVEL_3},
    ),
    _saga(
        "tracked-bytes-unlimited",
        "Transactions begin beyond the limit on bytes.",
        Edit(f"{_PROGRESS}.require_space", "self.bytes + size > limit", "False"),
        {**KILLS, **_LEVEL_3, "sizes": {"tracked": 20_000}},
    ),
    _saga(
        "tracked-bytes-lost-by-snapshots",
        "Restoring a snapshot resets the count of bytes.",
        Edit(f"{_TRANSACTIONS}.rebuild", "self.progress.rebuild()", "pass"),
        {**SNAPSHOTS, **_LEVEL_3},
    ),
    _saga(
        "saga-before-the-upgrade",
        "A saga begins while some members do not support it.",
        Edit("commands.versions:_uses", "change.fields", 'change.fields if "ask" not in names'),
        {**KILLS, "old": (1,), "faults": {"upgrade": 1}},
    ),
)
