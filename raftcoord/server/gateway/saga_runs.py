"""When the runs of `Saga`s last advanced, and when their workers last took one that had waited.

The replicated state has the time of a run's begin, of its failures and of its lock's grant, but not
of its votes, acknowledgements and releases. This node therefore notes the cluster time at which it
applies them. Ages are lower bounds. If the node did not apply a change itself, it counts from its
own start, or from the snapshot that it installed.

A saga whose runs advance may still have no worker, because `Saga.run` executes its own run. But
`run` takes the lock at once. Only a worker takes a run that has been waiting.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from raftcoord.machine.events import Event
from raftcoord.machine.locks.grants import Grant
from raftcoord.machine.machine import PRIORITY_GRACE, Machine
from raftcoord.machine.transactions.options import DEFAULTS
from raftcoord.machine.transactions.records import Transaction
from raftcoord.saga_hooks import next_to_apply
from raftcoord.server.retries import MIN_BACKOFF, Backoff
from raftcoord.server.saga_names import FORGETTING, saga_prefixes

WAITED: Final = 10_000
"""Milliseconds after which a due run is left to workers. `Saga.run` polls at least every 5 s."""
MAX_SAGAS: Final = 10_000
"""Sagas whose workers are remembered; the least recently active one is dropped."""
REPEATED_DEATHS: Final = 3
"""Number of holders that must die in one function before health names it as the cause."""
SHORTEST_BACKOFF: Final = 0.75
"""Fraction of an interval that a worker's jitter leaves at least."""
TRANSACTION_CHANGES: Final = frozenset(
    ("transaction.progress", "transaction.decided", "transaction.finished", "transaction.forgotten")
)
_OUTSIDE_ABORTS: Final = ("rollback", "timeout")
"""Reasons of the decisions that can occur while a step is still running."""


@dataclass(slots=True)
class _Times:
    """Cluster times of one run.

    Attributes:
        changed: its last vote, decision, acknowledgement or release.
        advanced: the last end of a step or an undo that succeeded or refused.
        due: when it had become due for its current holder.
        deaths: holders that have lost its lock without a release, since a function last ended.
        first_death: the first of those.
        holders: the grants of its lock so far; None if this node has not applied all its entries.
    """

    changed: int
    advanced: int
    due: int
    deaths: int = 0
    first_death: int = 0
    holders: int | None = None


class Execution(NamedTuple):
    """The step or undo that a run's holder executes.

    Attributes:
        began: its cluster time. After a rollback, the step in progress and its undo count as one,
            because the cluster learns nothing between them.
        due: cluster time at which the run had become due for this holder.
    """

    step: str
    began: int
    due: int


class SagaRuns:
    """This node's observations of the unfinished runs. All times are cluster times.

    Args:
        clock_lag: `Gateway.clock_lag`.
    """

    def __init__(self, machine: Machine, clock_lag: Callable[[], int]) -> None:
        self._machine = machine
        self._clock_lag = clock_lag
        self._times: dict[int, _Times] = {}
        self._served: dict[str, int] = {}
        self._complete_since = machine.clock

    # Notifications.

    def begun(self, number: int) -> None:
        """Note the begin of a transaction in the last entry."""
        record = self._machine.transactions.table.get(number)
        if record is not None and self.prefixes(number, record):
            times = self._times[number] = self._times_of(number)
            times.holders = 0

    def note(self, event: Event) -> None:
        """Note one of the `TRANSACTION_CHANGES`, or a grant or release, of the last entry."""
        if event.kind in TRANSACTION_CHANGES:
            is_decision = event.kind == "transaction.decided"
            self._transaction_changed(int(event.key), is_decision=is_decision)
        else:
            self._lock_changed(event)

    def _transaction_changed(self, number: int, *, is_decision: bool) -> None:
        record = self._machine.transactions.table.get(number)
        if record is None or not self.prefixes(number, record):
            self._times.pop(number, None)
            return
        times = self._times[number] = self._times_of(number)
        times.changed = self._entry_time()
        if not (is_decision and record.reason in _OUTSIDE_ABORTS):
            times.advanced = times.changed
            times.deaths = 0

    def _lock_changed(self, event: Event) -> None:
        name = event.key
        prefix = name.rstrip("0123456789")
        if prefix == name:
            return
        number, now = int(name[len(prefix) :]), self._entry_time()
        record = self._machine.transactions.table.get(number)
        if record is None or prefix not in self.prefixes(number, record):
            return
        times = self._times[number] = self._times_of(number)
        if event.kind != "lock.granted":
            times.changed = now
            if event.data.reason != "released":
                if not self._has_deaths(number, record, times):
                    times.deaths = 0
                    times.first_death = now
                times.deaths += 1
            return
        if times.holders is not None:
            times.holders += 1
        times.due = min(self.due(number, record)[0], now)
        if now - times.due >= WAITED and self.grant(number, [prefix]) is not None:
            self._served.pop(prefix, None)
            self._served[prefix] = now
            if len(self._served) > MAX_SAGAS:
                del self._served[next(iter(self._served))]

    def _entry_time(self) -> int:
        """Return the time of the last entry. A priority command leaves the clock behind it."""
        return self._machine.clock + min(self._clock_lag(), PRIORITY_GRACE)

    def snapshot_installed(self) -> None:
        """Let the changes that a snapshot skipped count from now."""
        self._times.clear()
        self._complete_since = self._machine.clock

    # Reads.

    def prefixes(self, number: int, record: Transaction) -> list[str]:
        """Return the `saga_prefixes` of an unfinished run; none for any other transaction."""
        if record.key is None or record.forget_at is not None or record.mark:
            return []
        transactions = self._machine.transactions
        found = saga_prefixes(record.key)
        if not found or record.decide != "auto" or transactions.progress.ask(number) != "in_order":
            return []
        return [] if transactions.callbacks.pending(number, record.names()) else found

    def grant(self, number: int, prefixes: list[str]) -> Grant | None:
        """Return the grant of the process that executes a run, or None."""
        for prefix in prefixes:
            found = self._machine.locks.first_grant(f"{prefix}{number}")
            if found is not None and found[1].meta != FORGETTING:
                return found[1]
        return None

    def holders(self, number: int) -> int | None:
        """Return how often an unfinished run has been locked, if this node knows that."""
        times = self._times.get(number)
        return None if times is None else times.holders

    def served(self, prefix: str) -> int | None:
        """Return when a worker of a saga last took a run that had waited, or None."""
        return self._served.get(prefix)

    def due(self, number: int, record: Transaction) -> tuple[int, str]:
        """Return from when a run without a holder is due, and its step that is due first."""
        ends = {name: self._backoff(number, record, name)[1] for name in self._next(number, record)}
        step = min(ends, key=ends.__getitem__, default="")
        return max(self._times_of(number).changed, ends.get(step, 0)), step

    def execution(self, number: int, record: Transaction, grant: Grant) -> Execution:
        """Return the step or undo that the holder of a run's lock is executing."""
        times = self._times_of(number)
        backoffs = {
            name: self._backoff(number, record, name) for name in self._next(number, record)
        }
        began = max(grant.since, times.advanced, *(failed for failed, _ in backoffs.values()))
        due = (
            name
            for name, (failed, end) in backoffs.items()
            if failed + SHORTEST_BACKOFF * (end - failed) <= began
        )
        # `work(once=True)` ignores the backoff, so it may execute a step that is not due.
        return Execution(next(due, next(iter(backoffs), "")), began, times.due)

    def repeated_since(self, number: int, record: Transaction) -> int | None:
        """Return since when one holder after another has died in a run's function, or None."""
        times = self._times_of(number)
        is_repeated = times.deaths >= REPEATED_DEATHS and self._has_deaths(number, record, times)
        return times.first_death if is_repeated else None

    def _has_deaths(self, number: int, record: Transaction, times: _Times) -> bool:
        """Return whether no function has succeeded or failed since `first_death`."""
        failures = (self._backoff(number, record, name)[0] for name in self._next(number, record))
        return times.deaths > 0 and max(failures, default=0) < times.first_death

    def _times_of(self, number: int) -> _Times:
        if (times := self._times.get(number)) is not None:
            return times
        since = max(self._machine.transactions.progress.table[number].begun, self._complete_since)
        return _Times(changed=since, advanced=since, due=since)

    def _next(self, number: int, record: Transaction) -> list[str]:
        """Return the next step of an undecided run, or the next participants of a decided one."""
        if record.decision is None:
            return record.missing()[:1]
        pending = [one.name for one in record.participants if not one.acked]
        options = self._machine.transactions.progress.options.get(number) or DEFAULTS
        return next_to_apply(pending, record.decision, in_order=options.undo == "in_order")

    def _backoff(self, number: int, record: Transaction, name: str) -> tuple[int, int]:
        """Return the last failure of a step or its undo, and the end of its backoff; or zeros."""
        transactions = self._machine.transactions
        history = transactions.progress.attempts.get((number, name))
        if history is None:
            return 0, 0
        failed = [one for one in history.attempts if one.failed and one.decision == record.decision]
        if not failed:
            return 0, 0
        counted = transactions.callbacks.failures.table.get((number, name))  # from level 7 on
        backoff = Backoff.of(transactions.progress.options.get(number) or DEFAULTS, MIN_BACKOFF)
        interval = backoff.interval(len(failed) if counted is None else counted.attempts)
        return failed[-1].time, failed[-1].time + round(interval * 1000)
