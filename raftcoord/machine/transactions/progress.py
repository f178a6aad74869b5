"""Additional state of tracked transactions: those with `ask` or callbacks, from feature level 3 on.

An unreachable participant keeps such a transaction stored indefinitely, so their total size is
limited: from level 4 on by the memory budget, and at level 3 by `TransactionBounds.TRACKED_BYTES`.
That level reserves the space for the results at the start, so that the limit never rejects a vote.
"""

from operator import attrgetter
from typing import Final

from msgspec.msgpack import encode
from msgspec.structs import replace

from raftcoord.commands import (
    BUDGETED,
    DROPPED_RESULT,
    STEP_DETAILS,
    Ask,
    BeginTransaction,
    CallbackOptions,
    TransactionBounds,
    Vote,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import LimitReached, Malformed
from raftcoord.machine.store.tables import Store, Table
from raftcoord.machine.transactions.attempts import History
from raftcoord.machine.transactions.dtm_plan import DtmPlan
from raftcoord.machine.transactions.options import DEFAULTS
from raftcoord.machine.transactions.owners import Owners
from raftcoord.machine.transactions.records import Progress, Transaction
from raftcoord.machine.transactions.steps import Order

TRANSACTION_OVERHEAD: Final = 768
CALLBACK_OVERHEAD: Final = 256
"""Bytes charged for Python objects and index entries, in addition to the encoded data."""


class ProgressTable:
    """Progress of the tracked transactions, the plans of dtm's, and their total size.

    Attributes:
        interrupted: records of the tracked transactions that a restore lost, for the operator.
    """

    def __init__(self, store: Store, owners: Owners) -> None:
        self._store = store
        self.table: Table[int, Progress] = Table(
            store,
            "progress",
            int,
            Progress,
            survives_restore="committed",
            cost=owners.cost(160, extra=lambda progress: 130 * len(progress.results)),
        )
        self.plans: Table[int, DtmPlan] = Table(
            store,
            "dtm",
            int,
            DtmPlan,
            survives_restore="committed",
            cost=owners.cost(
                150, attrgetter("options.headers"), lambda plan: 190 * (1 + len(plan.branches))
            ),
        )
        self.interrupted: Table[int, Transaction] = Table(
            store,
            "interrupted",
            int,
            Transaction,
            survives_restore="committed",
            cost=owners.cost(200, attrgetter("meta"), Transaction.object_bytes),
        )
        self.options: Table[int, CallbackOptions] = Table(
            store,
            "callback-options",
            int,
            CallbackOptions,
            survives_restore="committed",
            cost=owners.cost(150, attrgetter("headers", "trace")),
        )
        self.attempts: Table[tuple[int, str], History] = Table(
            store,
            "attempts",
            tuple[int, str],
            History,
            survives_restore="committed",
            cost=owners.participant_cost(220, lambda history: 100 * len(history.attempts)),
        )
        self._total = {"bytes": 0}

    def new(self, command: BeginTransaction, record: Transaction) -> Progress:
        """Return the row for a new transaction, without storing it. Raises LimitReached."""
        if self._store.level >= BUDGETED:
            return Progress(command.ask, self._store.time, command.nonce, 0)
        size = _size(record) + sum(CALLBACK_OVERHEAD + len(u) for u in command.callbacks.values())
        if command.ask is not None:
            size += min(
                len(record.participants) * TransactionBounds.RESULT_BYTES,
                TransactionBounds.RESULTS_BYTES,
            )
        self.require_space(size)
        return Progress(command.ask, self._store.time, command.nonce, size)

    def ask(self, number: int) -> Ask | None:
        """Return how the leader requests the votes of an unfinished transaction, if it does."""
        progress = self.table.get(number)
        return None if progress is None else progress.ask

    def order(self, number: int, decision: Vote | None) -> Order:
        """Return the rules for a transaction's requests while it has this decision."""
        if (plan := self.plans.get(number)) is not None:
            return plan.order(decision)
        return Order(self.ask(number), (self.options.get(number) or DEFAULTS).undo)

    def delayed_until(self, number: int) -> int:
        """Return the cluster time before which a transaction's decision must not be sent."""
        plan = self.plans.get(number)
        return 0 if plan is None else self.table[number].begun + plan.options.delay

    def require_space(self, size: int) -> None:
        """Raise LimitReached unless `size` more bytes fit at level 3."""
        limit = TransactionBounds.TRACKED_BYTES
        if self._store.level < BUDGETED and self.bytes + size > limit:
            raise refuse(LimitReached, field="transactions", limit=limit, reason="tracked-bytes")

    def add_results(self, number: int, results: dict[str, bytes]) -> None:
        """Store the results of new votes. Raises Malformed or LimitReached before any change."""
        progress = self.table.get(number)
        if progress is None or progress.ask is None:
            raise refuse(Malformed, field="result", reason="result-without-ask")
        if self._store.level >= STEP_DETAILS:
            self.put(number, _with_fitting(progress, results))
            return
        if any(len(result) > TransactionBounds.RESULT_BYTES for result in results.values()):
            raise refuse(
                Malformed, field="result", limit=TransactionBounds.RESULT_BYTES, reason="result"
            )
        progress = replace(progress, results=(*progress.results, *results.items()))
        if _results_size(progress) > TransactionBounds.RESULTS_BYTES:
            raise refuse(
                LimitReached,
                field="result",
                limit=TransactionBounds.RESULTS_BYTES,
                reason="results",
            )
        self.put(number, progress)

    def release_reserve(self, number: int, record: Transaction) -> None:
        """Charge a transaction that needs no more requests only for the data that it retains.

        Without `ask` it then costs nothing, like any other two-phase commit.
        """
        progress = self.table.get(number)
        if progress is not None:
            size = 0 if progress.ask is None else _size(record) + _results_size(progress)
            size += plan_size(self.plans.get(number))
            self.put(number, replace(progress, size=min(size, progress.size)))

    def put(self, number: int, progress: Progress) -> None:
        """Insert or replace a row."""
        old = self.table.get(number)
        self._store.put(self.table, number, progress)
        self._store.set(self._total, "bytes", self.bytes + progress.size - (old.size if old else 0))

    def put_plan(self, number: int, plan: DtmPlan) -> None:
        """Insert or replace the plan of a transaction that has a row, and charge for it."""
        progress = self.table[number]
        growth = plan_size(plan) - plan_size(self.plans.get(number))
        self._store.put(self.plans, number, plan)
        if self._store.level < BUDGETED:
            self.put(number, replace(progress, size=progress.size + growth))

    def drop(self, number: int, names: list[str]) -> None:
        """Delete the rows of a transaction with these participants."""
        for name in names:
            if self.attempts.get((number, name)) is not None:
                self._store.delete(self.attempts, (number, name))
        if self.options.get(number) is not None:
            self._store.delete(self.options, number)
        old = self.table.get(number)
        if old is not None:
            self._store.delete(self.table, number)
            self._store.set(self._total, "bytes", self.bytes - old.size)
        if self.plans.get(number) is not None:
            self._store.delete(self.plans, number)

    def rebuild(self) -> None:
        """Recompute the total from the table."""
        self._total = {"bytes": sum(progress.size for progress in self.table.rows.values())}

    @property
    def bytes(self) -> int:
        """Bytes that count against `TransactionBounds.TRACKED_BYTES`."""
        return self._total["bytes"]


def plan_size(plan: DtmPlan | None) -> int:
    """Return the bytes charged for a plan."""
    if plan is None:
        return 0
    objects = 1 + 2 * len(plan.branches) + len(plan.options.headers)
    return len(encode(plan)) + CALLBACK_OVERHEAD * objects


def _with_fitting(progress: Progress, results: dict[str, bytes]) -> Progress:
    """Return the row with more results. One that exceeds a limit becomes `DROPPED_RESULT`."""
    for name, result in results.items():
        room = min(
            TransactionBounds.STEP_RESULT_BYTES,
            TransactionBounds.STEP_RESULTS_BYTES - _results_size(progress),
        )
        kept = result if len(result) <= room else DROPPED_RESULT
        progress = replace(progress, results=(*progress.results, (name, kept)))
    return progress


def _size(record: Transaction) -> int:
    return TRANSACTION_OVERHEAD + len(encode(record))


def _results_size(progress: Progress) -> int:
    return sum(len(result) for _, result in progress.results)
