"""When the runs of `Saga`s last advanced, and when their workers last took one that had waited.

The replicated state has the time of a run's begin, of its failures and of its lock's grant, but not
of its votes, acknowledgements and releases. This node therefore notes the cluster time at which it
applies them. Snapshots carry these notes, so all nodes know the same ages; see `machine.run_notes`.

A backup has no notes, and neither has a snapshot below feature level 10. The changes in such a
snapshot count from its time. Those ages are lower bounds; see `SagaRuns.unobserved`.

A saga whose runs advance may still have no worker, because `Saga.run` executes its own run. But
`run` takes the lock at once. Only a worker takes a run that has been waiting. Queued runs also
wait behind newer ones, so for them any take of a run that was begun for workers shows a worker.
Not every worker may take a run with a gate, so those runs also have notes of their own; see `pool`.

The schedule uses the same notes to keep a run from workers; see `Schedule.handover_delays`.
"""

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Final, NamedTuple

from raftcoord.machine.events import Event, LockReleased
from raftcoord.machine.locks.grants import Grant
from raftcoord.machine.machine import PRIORITY_GRACE, Machine
from raftcoord.machine.run_notes import RunNotes, RunTimes
from raftcoord.machine.transactions.records import Transaction
from raftcoord.machine.transactions.table import LISTED
from raftcoord.server.runs.lanes import is_at_first_step
from raftcoord.server.runs.names import FORGETTING, saga_prefixes
from raftcoord.server.runs.schedule import (
    DELAYED_DEATHS,
    LEFT_TO_CALLER,
    SHORTEST_BACKOFF,
    Schedule,
    rest_after_death,
    rest_after_release,
)
from raftcoord.server.runs.watchlist import Watchlist
from raftcoord.shared.saga_hooks import GATE, is_hook

WAITED: Final = 10_000
"""Milliseconds after which a due run is left to workers. `Saga.run` polls at least every 5 s."""
MAX_SAGAS: Final = 10_000
"""Sagas whose workers are remembered; the least recently active one is dropped."""
REPEATED_DEATHS: Final = 3
"""Number of holders that must die in one function before health names it as the cause."""
TRANSACTION_CHANGES: Final = frozenset(
    f"transaction.{word}" for word in ("progress", "decided", "finished", "forgotten", "due")
)
_OUTSIDE_ABORTS: Final = ("rollback", "timeout")
"""Reasons of the decisions that can occur while a step is still running."""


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

    Attributes:
        on_change: called with the id and the prefixes of a run that has changed or finished.
        on_unlock: called with the same, before that, if the run has lost its holder or finished.
        schedule: that of the same runs.
        watchlist: has each of them.
    """

    def __init__(self, machine: Machine, clock_lag: Callable[[], int]) -> None:
        self.on_change: Callable[[int, list[str]], None] = lambda number, prefixes: None
        self.on_unlock: Callable[[int, list[str]], None] = lambda number, prefixes: None
        self.schedule = Schedule(machine, clock_lag)
        self.watchlist = Watchlist()
        self._machine = machine
        self._clock_lag = clock_lag
        self._times: dict[int, RunTimes] = {}
        self._served: dict[str, int] = {}
        self._served_new: dict[str, int] = {}
        self._complete_since = 0

    # Notifications.

    def begun(self, number: int, following: Sequence[Event]) -> None:
        """Note the begin of a transaction in the last entry.

        Args:
            following: that entry's next event, if it has one.
        """
        if (times := self._observe(number)) is not None:
            times.holders = 0
            times.grace = LEFT_TO_CALLER
            times.rests_until = self._entry_time() + times.grace
            # A run that was begun for workers would be scheduled twice, for 1 % of its cost.
            if not (following and following[0] == Event("transaction.due", str(number), None)):
                self.on_change(number, times.prefixes)

    def note(self, event: Event) -> None:
        """Note one of the `TRANSACTION_CHANGES`, or a grant or release, of the last entry."""
        if event.kind in TRANSACTION_CHANGES:
            self._transaction_changed(event)
        else:
            self._lock_changed(event)

    def _observe(self, number: int) -> RunTimes | None:
        """Return the times of an unfinished run, to be updated. Forget those of a finished one."""
        if number not in self._times:
            record = self._machine.transactions.table.rows.get(number)
            if not (record and record.key and (prefixes := self.prefixes(number, record))):
                return None
            self._times[number] = self._times_of(number)
            self._times[number].prefixes = prefixes
        elif self._machine.runs.unfinished(number) is None:
            prefixes = self._times.pop(number).prefixes
            self.watchlist.remove(number)
            self.on_unlock(number, prefixes)
            self.on_change(number, prefixes)
            return None
        self.watchlist.pending[number] = None
        return self._times[number]

    def _transaction_changed(self, event: Event) -> None:
        number = int(event.key)
        if (times := self._observe(number)) is None:
            return
        times.idle_holders = 0
        if event.kind == "transaction.due":
            times.rests_until = times.grace = 0
            if self._is_first_retry(number):  # a further one must not hide that no worker came
                times.retried = self._entry_time()
        else:
            times.changed = self._entry_time()
            if not (event.kind == "transaction.decided" and event.data.reason in _OUTSIDE_ABORTS):
                times.advanced = times.changed
                times.deaths = 0
            if times.deaths < DELAYED_DEATHS:
                times.rests_until = 0
        self.on_change(number, times.prefixes)

    def _is_first_retry(self, number: int) -> bool:
        transactions = self._machine.transactions
        if not transactions.callbacks.failures.table.rows:
            return False
        failures = transactions.callbacks.failures.of(number, transactions.table[number].names())
        return any(failure.retry_requests == 1 for failure in failures.values())

    def _lock_changed(self, event: Event) -> None:
        name = event.key
        prefix = name.rstrip("0123456789")
        if prefix == name:
            return
        number = int(name[len(prefix) :])
        times = self._observe(number)
        if times is None or prefix not in times.prefixes:
            return
        record = self._machine.transactions.table[number]
        if event.kind == "lock.granted":
            times.lease = event.data.reply.expires_in
            self._granted(number, record, times, prefix, event.data.reply.token)
        else:
            self._released(number, record, times, event.data)
            self.on_unlock(number, times.prefixes)
            self.on_change(number, times.prefixes)

    def _granted(
        self, number: int, record: Transaction, times: RunTimes, prefix: str, token: int
    ) -> None:
        now = self._entry_time()
        if times.holders is not None:
            times.holders += 1
        reports = self._machine.transactions.callbacks
        may_have_rested = times.deaths or reports.failures.table.rows or reports.pauses.table.rows
        times.due = min(self.due(number, record)[0], now) if may_have_rested else times.changed
        times.idle_holders += 1
        times.is_locked_after_decision = record.decision is not None
        times.granted = now
        grant = self._machine.locks.grants.table.get(token)
        if grant is None or grant.meta == FORGETTING:
            return
        times.attempt_timeout = attempt_timeout_of(grant) if grant.meta else 0.0
        if now - times.due >= WAITED:
            served = self._served
        elif times.holders == 1 and not times.grace:
            served = self._served_new
        else:
            return
        _note_latest(served, prefix, now)
        if (own := pool(prefix, record)) != prefix:
            _note_latest(served, own, now)

    def _released(
        self, number: int, record: Transaction, times: RunTimes, end: LockReleased
    ) -> None:
        now = times.changed = self._entry_time()
        times.rests_until = 0
        if (failures := self.failures(number, record)) != times.failures:
            times.failures = failures
            times.idle_holders = 0
        if end.reason == "released":
            if times.idle_holders and self._is_paused(number, record):
                times.idle_holders = 0  # this holder had nothing to do
            if times.idle_holders:
                options = self._machine.transactions.options(number)
                times.rests_until = now + rest_after_release(times.idle_holders, options)
            return
        times.idle_holders = 0
        if end.reason == "cancelled":  # no process has learned of that grant
            return
        if not self._has_deaths(number, record, times):
            times.deaths = 0
            times.first_death = now
            times.hung_for = 0
        times.deaths += 1
        began = _began(times.granted, times, self._backoffs(number, record))
        if times.granted and now - began > times.hung_for:
            times.hung_since = began
            times.hung_for = now - began
        if times.deaths >= DELAYED_DEATHS:
            times.rests_until = now + rest_after_death(end.token, times.lease)

    def _is_paused(self, number: int, record: Transaction) -> bool:
        names = self.schedule.next_participants(number, record)
        ends = self.schedule.pauses(number, record)
        return bool(ends) and all(ends.get(name, 0) > self._entry_time() for name in names)

    def _entry_time(self) -> int:
        """Return the time of the last entry. A priority command leaves the clock behind it."""
        return self._machine.clock + min(self._clock_lag(), PRIORITY_GRACE)

    def snapshot_installed(self, notes: RunNotes | None) -> None:
        """Continue the snapshot's notes. Without any, let the skipped changes count from now."""
        if notes is None:
            notes = RunNotes(self._machine.clock, times={}, served=self._served, entered={})
        self._complete_since, self._times, self._served, _ = notes
        lists = self._machine.transactions.stored.lists
        self.watchlist = Watchlist(chain.from_iterable(lists[state].rows for state in LISTED))

    def notes(self, entered: dict[int, int]) -> RunNotes:
        """Return the notes for a snapshot, together with `TransactionAges.entered`."""
        return RunNotes(self._complete_since, self._times, self._served, entered)

    # Reads.

    def prefixes(self, number: int, record: Transaction) -> list[str]:
        """Return the `saga_prefixes` of an unfinished run; none for any other transaction."""
        if record.key is None or record.forget_at is not None or record.forgotten:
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
        """Return when a worker of a `pool` last took a run that had waited, or None."""
        return self._served.get(prefix)

    def served_new(self, prefix: str) -> int | None:
        """Return when a process last took a new run at once that was begun for workers, or None."""
        return self._served_new.get(prefix)

    def is_fruitless(self, number: int) -> bool:
        """Return whether a run fails without a record: its holders die, or report nothing."""
        times = self._times.get(number)
        return times is not None and (times.idle_holders > 0 or times.deaths >= DELAYED_DEATHS)

    def unobserved(self, number: int) -> tuple[int, int] | None:
        """Return the span of a run's life that the notes miss, unless it has advanced since."""
        begun = self._machine.transactions.progress.table[number].begun
        times = self._times.get(number)
        has_advanced = times is not None and times.advanced > self._complete_since
        if has_advanced or begun >= self._complete_since:
            return None
        return begun, self._complete_since

    def due(self, number: int, record: Transaction) -> tuple[int, str]:
        """Return from when a run without a holder is due, and its step that is due first."""
        names = self.schedule.next_participants(number, record)
        ends = {name: self._end_of_backoff(number, record, name) for name in names}
        for name, end in self.schedule.pauses(number, record).items():
            if name in ends:
                ends[name] = max(ends[name], end)
        step = min(ends, key=ends.__getitem__, default="")
        times = self._times_of(number)
        rested = times.rests_until if times.deaths >= DELAYED_DEATHS else 0
        return max(times.changed, rested, ends.get(step, 0)), step

    def handover_delays(self, number: int, record: Transaction) -> dict[str, float]:
        """Return `Schedule.handover_delays` for this node's notes."""
        return self.schedule.handover_delays(number, record, self._times.get(number))

    def failures(self, number: int, record: Transaction) -> int:
        """Return a number that changes with each failure that is recorded for a run."""
        table = self._machine.transactions.callbacks.failures
        if not table.table.rows:
            return 0
        return sum(one.attempts for one in table.of(number, record.names()).values())

    def pauses(self, number: int) -> int:
        """Return a number that changes with each pause that is recorded for a run."""
        paused = self._machine.transactions.callbacks.pauses.table.rows.get(number)
        return 0 if paused is None else sum(paused.ends.values())

    def execution(self, number: int, record: Transaction, grant: Grant) -> Execution:
        """Return the step or undo that the holder of a run's lock is executing."""
        times = self._times_of(number)
        backoffs = self._backoffs(number, record)
        began = _began(grant.since, times, backoffs)
        due = (
            name
            for name, (failed, end) in backoffs.items()
            if failed + SHORTEST_BACKOFF * (end - failed) <= began
        )
        # `work(once=True)` ignores the backoff, so it may execute a step that is not due.
        return Execution(next(due, next(iter(backoffs), "")), began, times.due)

    def interrupted_step(self, number: int, record: Transaction) -> str | None:
        """Return the step that a locked run's holder may still execute despite an abort, or None.

        The holder reports nothing between the end of that step and the end of its undo.
        """
        if record.reason not in _OUTSIDE_ABORTS or self._times_of(number).is_locked_after_decision:
            return None
        unvoted = (one for one in record.participants if not one.vote and not is_hook(one.name))
        step = next(unvoted, None)
        if step is None or step.acked:
            return None
        if step.name in self.schedule.pauses(number, record):  # its first undo has ended
            return None
        has_undo_failed = self.schedule.failure(number, record, step.name) is not None
        return None if has_undo_failed else step.name

    def repeated_since(self, number: int, record: Transaction) -> int | None:
        """Return since when one holder after another has died in a run's function, or None."""
        times = self._times_of(number)
        is_repeated = times.deaths >= REPEATED_DEATHS and self._has_deaths(number, record, times)
        return times.first_death if is_repeated else None

    def hung_since(self, number: int, record: Transaction, max_age: float) -> int | None:
        """Return the start of an attempt that was overdue when its holder died, or None.

        It counts until the function succeeds or fails.

        Args:
            max_age: seconds that an attempt may take without an `attempt_timeout`; 0 for no limit.
        """
        times = self._times_of(number)
        was_overdue = 0 < (times.attempt_timeout or max_age) < times.hung_for / 1000
        return times.hung_since if was_overdue and self._has_deaths(number, record, times) else None

    def _has_deaths(self, number: int, record: Transaction, times: RunTimes) -> bool:
        """Return whether no function has succeeded or failed since `first_death`."""
        failures = (failed for failed, _ in self._backoffs(number, record).values())
        return times.deaths > 0 and max(failures, default=0) < times.first_death

    def _times_of(self, number: int) -> RunTimes:
        if (times := self._times.get(number)) is not None:
            return times
        since = advanced = begun = self._machine.transactions.progress.table[number].begun
        if begun < self._complete_since:
            since = self._complete_since
            if not is_at_first_step(self._machine.transactions.table[number]):
                advanced = since
        return RunTimes([], changed=since, advanced=advanced, due=since, retried=since)

    def _backoffs(self, number: int, record: Transaction) -> dict[str, tuple[int, int]]:
        """Return the `Schedule.backoff` of each participant whose turn it is."""
        names = self.schedule.next_participants(number, record)
        return {name: self.schedule.backoff(number, record, name) for name in names}

    def _end_of_backoff(self, number: int, record: Transaction, name: str) -> int:
        """Return when the backoff of a step or its undo ends, by itself or by a retry; or 0."""
        failure = self.schedule.failure(number, record, name)
        if failure is None:
            return 0
        _, end = self.schedule.backoff(number, record, name)
        return min(end, self._times_of(number).retried) if failure.retry_requests else end


def pool(prefix: str, record: Transaction) -> str:
    """Name the workers that may take a run: all its saga's, or those with its gate."""
    return prefix + GATE if record.has_gate() else prefix


def attempt_timeout_of(grant: Grant) -> float:
    """Return the seconds that the holder allows each attempt, or 0. Any client can write `meta`."""
    seconds = (grant.meta or {}).get("attempt_timeout")
    return float(seconds) if type(seconds) in (int, float) and seconds and seconds > 0 else 0.0


def _began(granted: int, times: RunTimes, backoffs: dict[str, tuple[int, int]]) -> int:
    """Return when the holder of a grant began its current function."""
    return max(granted, times.advanced, *(failed for failed, _ in backoffs.values()))


def _note_latest(times: dict[str, int], prefix: str, now: int) -> None:
    times.pop(prefix, None)
    times[prefix] = now
    if len(times) > MAX_SAGAS:
        del times[next(iter(times))]
