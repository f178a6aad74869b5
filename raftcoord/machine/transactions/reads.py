"""Reads of transactions.

A transaction counts as aborted as soon as its timeout or session expires, even before it is
collected: `find` returns each record as of the current clock.
"""

from msgspec.structs import replace

from raftcoord.commands import BUDGETED, CallbackOptions, Vote
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.tables import Store
from raftcoord.machine.transactions import errors, steps
from raftcoord.machine.transactions.finished import Details
from raftcoord.machine.transactions.options import DEFAULTS
from raftcoord.machine.transactions.owners import ACCOUNT
from raftcoord.machine.transactions.records import Lost, Transaction
from raftcoord.machine.transactions.table import TransactionTable
from raftcoord.machine.transactions.views import TransactionView, lost_view_of, view_of


class TransactionReads:
    """The part of `Transactions` that changes nothing.

    Attributes:
        table: the records of the transactions that are not packed. It has every transaction that
            is open or has a pending callback.
    """

    def __init__(self, store: Store, sessions: Sessions, stored: TransactionTable) -> None:
        self._store = store
        self._sessions = sessions
        self.stored = stored
        self.table, self.lost = stored.table, stored.lost
        self.callbacks, self.progress = stored.callbacks, stored.progress
        self.remembered = stored.finished.remembered
        self.count, self.count_of = stored.count, stored.count_of
        self.listed, self.after = stored.listed, stored.after

    @property
    def bytes(self) -> int:
        """Memory of all transactions; below level 4, of the tracked ones."""
        store = self._store
        return store.account(ACCOUNT).bytes if store.level >= BUDGETED else self.progress.bytes

    def get(self, number: int) -> TransactionView:
        """Return the transaction as of the current clock.

        Raises:
            UnknownTransaction: the id was never issued.
            Forgotten: the record has been deleted.
            OutcomeLost: the outcome is not in the backup that this cluster was restored from.
        """
        details = self.details(number)
        names = details.record.names()
        callbacks = self.callbacks.pending(number, names)
        failures = self.callbacks.failures.of(number, names)
        pauses = self.callbacks.pauses.of(number, details.record.decision)
        active = self.active(number)
        return view_of(number, details, callbacks, failures, pauses, active, self._store.time)

    def details(self, number: int) -> Details:
        """Return the details of a transaction. Raises the same errors as `get`."""
        return self.stored.details(number, self.require(number))

    def options(self, number: int) -> CallbackOptions:
        """Return the options of an unfinished transaction, including its headers."""
        options = self.progress.options.get(number) or DEFAULTS
        plan = self.progress.plans.get(number)
        return options if plan is None else plan.callback_options(options)

    def get_lost(self, number: int) -> TransactionView:
        """Return a transaction that was open at the backup, as of that time."""
        bare = Transaction(
            participants=(),
            decide="on_request",
            session=None,
            meta=None,
            deadline=0,
            retention=0,
            named=None,
            key=self.lost[number].key,
        )
        details = self.stored.details(number, self.progress.interrupted.get(number) or bare)
        return lost_view_of(number, details, self._store.time)

    def active(self, number: int) -> list[str]:
        """Return the participants to which the leader must send a request, after their backoff."""
        record = self.table.get(number)
        if record is None or (record.decision is None and self._over(record) is not None):
            return []
        callbacks = self.callbacks.pending(number, record.names())
        return steps.active(record, self.progress.order(number, record.decision), callbacks)

    def named(self, key: str) -> int | None:
        """Return the id for a caller-defined key, or None. Raises OutcomeLost."""
        number = self.stored.keys.get(key)
        return None if number is None or self.known(number) is None else number

    def known(self, number: int) -> Transaction | None:
        """Do the same as `find`, but raise OutcomeLost if a restore lost the outcome."""
        record = self.find(number)
        cluster = self.stored.lost_with(number) if record is None else None
        if cluster is not None:
            raise errors.lost(number, cluster)
        return record

    def find(self, number: int) -> Transaction | None:
        """Return the record as of the current clock, or None."""
        record = self.stored.get(number)
        if record is None:
            return None
        clock = self._store.clock
        if record.decision is None:
            reason = self._over(record)
            return record if reason is None else self._decided(number, record, "abort", reason)
        if record.forget_at is not None and record.forget_at <= clock:
            return None
        return record

    def require(self, number: int) -> Transaction:
        """Return the record as of the current clock. Raises the same errors as `get`."""
        record = self.known(number)
        if record is not None:
            return record
        if 0 < number <= self._store.counters.get("transaction", 0):
            raise errors.forgotten(number)
        raise errors.unknown(number)

    @property
    def ancestors(self) -> list[Lost]:
        """The clusters that this one was restored from, oldest first, each with its last id."""
        return self.stored.ancestors

    def begun_in(self, number: int) -> str | None:
        """Return the ancestor that issued this id, or None for this cluster."""
        return next((lost.cluster for lost in self.stored.ancestors if number <= lost.last), None)

    def _over(self, record: Transaction) -> str | None:
        """Return why an undecided record counts as aborted, or None if it is still open."""
        if record.session is not None and self._sessions.live(record.session) is None:
            return "session-gone"
        return "timeout" if record.deadline <= self._store.clock else None

    def _awaits_acks(self, number: int, record: Transaction) -> bool:
        """Return whether a decided transaction must be kept for a participant."""
        unacked = [item.name for item in record.participants if not item.acked]
        if record.decision == "commit" or self.progress.ask(number) is not None:
            return bool(unacked)
        tracked = self.progress.table.get(number) is not None
        return tracked and bool(self.callbacks.pending(number, unacked))

    def _retained(self, record: Transaction) -> Transaction:
        return replace(record, forget_at=self._store.time + record.retention)

    def _decided(
        self, number: int, record: Transaction, decision: Vote, reason: str | None
    ) -> Transaction:
        record = replace(record, decision=decision, reason=reason)
        callbacks = self.callbacks.pending(number, record.names())
        order = self.progress.order(number, decision)
        if unaffected := steps.unaffected(record, order, callbacks):
            record = record.with_acks(unaffected)
        return record if self._awaits_acks(number, record) else self._retained(record)
