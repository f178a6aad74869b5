"""Survey of the `Saga` runs that stand still: a function runs for long, or no worker takes the run.

A due run is not unattended while it waits behind other runs of its saga. That is so if a worker has
taken a waiting run within the threshold, or still advances one that has been due for longer. A
queued run also waits behind new ones. A run that a full cluster holds back is counted by itself.
For a run with a gate, only other runs with a gate show that a worker could take it.
"""

import asyncio
import math
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from raftcoord.machine.locks.events import SIMPLE_OWNER
from raftcoord.machine.locks.grants import Grant
from raftcoord.machine.transactions.records import Transaction
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.runs.notes import attempt_timeout_of, pool
from raftcoord.shared.saga_hooks import is_hook

RUNS_PER_BATCH: Final = 500
"""Transactions examined per iteration of the event loop."""
RUNS_PER_SECOND: Final = 5_000
"""A survey is reused for one second per this many transactions, which take about 30 ms to scan."""
MAX_WAIT: Final = 1.0
"""Seconds after which health gets the previous result, while the scan continues."""


class StalledRun(NamedTuple):
    """A run that has stood at `step` for `seconds`.

    Attributes:
        saga: the start of its key and of its lock's name, such as `steps/order/`.
        process: the owner of its lock; empty if it has none.
    """

    seconds: float
    transaction: int
    saga: str
    step: str
    process: str = ""


@dataclass(slots=True)
class Stalled:
    """The runs that stand still for one reason, and the one that has done so longest.

    Attributes:
        ids: their transactions; sorted in the result of a survey.
    """

    ids: list[int] = field(default_factory=list)
    longest: StalledRun | None = None

    @property
    def count(self) -> int:
        """The number of runs."""
        return len(self.ids)

    def add(self, run: StalledRun, ids: list[int] | None = None) -> None:
        """Add a run, or else the runs `ids`, of which `run` has stood still longest."""
        self.ids += ids or [run.transaction]
        if self.longest is None or run.seconds > self.longest.seconds:
            self.longest = run


class StalledRuns(NamedTuple):
    """Result of one survey.

    Attributes:
        overdue: runs whose step, undo or hook has been running for too long.
        unattended: due runs that no worker takes.
        uncertain: number of other runs that may be either, because their ages are lower bounds.
        held_back: number of other due runs that have waited too long, because the cluster is full.
    """

    overdue: Stalled
    unattended: Stalled
    uncertain: int = 0
    held_back: int = 0


class RunSurveyor:
    """Source of surveys, which bounds their share of the CPU and the time that a request waits."""

    def __init__(self) -> None:
        self._last = StalledRuns(Stalled(), Stalled())
        self._scan: asyncio.Task[None] | None = None
        self._valid_until = 0.0

    async def survey(self, gateway: Gateway, max_age: float, max_wait: float | None) -> StalledRuns:
        """Return the latest result. With `max_age` 0, only an `attempt_timeout` applies.

        Args:
            max_wait: seconds after which the previous result will do; None to wait for the scan.
        """
        if self._scan is None or self._scan.done():
            if gateway.loop.time() < self._valid_until:
                return self._last
            self._scan = asyncio.create_task(self._refresh(gateway, max_age))
        done, _ = await asyncio.wait([self._scan], timeout=max_wait)
        for scan in done:
            scan.result()
        return self._last

    async def _refresh(self, gateway: Gateway, max_age: float) -> None:
        survey = _Survey(gateway, max_age)
        while gateway.saga_runs.watchlist.resume(survey.due_before, RUNS_PER_BATCH):  # noqa: ASYNC110
            await asyncio.sleep(0)
        numbers = list(gateway.saga_runs.watchlist.pending)
        for start in range(0, len(numbers), RUNS_PER_BATCH):
            if start:
                await asyncio.sleep(0)
            for number in numbers[start : start + RUNS_PER_BATCH]:
                survey.examine(number)
        self._last = survey.result()
        self._valid_until = gateway.loop.time() + len(numbers) // RUNS_PER_SECOND


class _Survey:
    """State of one scan.

    Attributes:
        due_before: a run without a holder has waited too long if it was due before this time.
    """

    def __init__(self, gateway: Gateway, max_age: float) -> None:
        self._machine = gateway.machine
        self._runs = gateway.saga_runs
        self._is_held_back = gateway.due_runs.is_held_back
        self._now = gateway.machine.clock + gateway.clock_lag()
        self._max_age = max_age
        self.due_before = self._now - 1000 * max_age if max_age > 0 else -math.inf
        self._overdue = Stalled()
        self._waiting: dict[tuple[tuple[str, ...], bool], Stalled] = {}
        self._busy: set[str] = set()
        self._uncertain = 0
        self._held_back = 0

    def examine(self, number: int) -> None:
        """Count a transaction if it is a run that stands still. Postpone one that only waits."""
        record = self._machine.transactions.table.get(number)
        if record is None or not (prefixes := self._runs.prefixes(number, record)):
            self._runs.watchlist.remove(number)
            return
        grant = self._runs.grant(number, prefixes)
        repeated = self._runs.repeated_since(number, record)
        limit = max(self._max_age, attempt_timeout_of(grant) if grant else 0)
        if repeated is not None and self._max_age > 0 and limit < (age := self._age(repeated)):
            _, step = self._runs.due(number, record)
            process = "one process after another" if grant is None else _owner(grant)
            self._overdue.add(StalledRun(age, number, prefixes[0], step, process))
            return
        if (hung := self._runs.hung_since(number, record, self._max_age)) is not None:
            _, step = self._runs.due(number, record)
            process = "a process that has died" if grant is None else _owner(grant)
            self._overdue.add(StalledRun(self._age(hung), number, prefixes[0], step, process))
        if grant is None:
            may_be_overdue = repeated is not None or hung is not None
            self._examine_unlocked(number, record, prefixes, may_be_overdue=may_be_overdue)
        elif hung is None:
            self._examine_locked(number, record, grant)

    def _examine_unlocked(
        self, number: int, record: Transaction, prefixes: list[str], *, may_be_overdue: bool
    ) -> None:
        due, step = self._runs.due(number, record)
        if due >= self.due_before:
            self._count_if_uncertain(number, self._max_age)
            span = self._runs.unobserved(number)
            may_be_uncertain = span is not None and self._age(span[1]) <= self._max_age
            if not (may_be_overdue or may_be_uncertain):
                self._runs.watchlist.postpone(number, due)
        elif self._is_held_back(number):
            self._held_back += 1
        else:
            pools = tuple(pool(prefix, record) for prefix in prefixes)
            waiting = self._waiting.setdefault((pools, record.is_queued), Stalled())
            waiting.add(StalledRun(self._age(due), number, prefixes[0], _awaited(record, step)))

    def _examine_locked(self, number: int, record: Transaction, grant: Grant) -> None:
        saga = grant.name.removesuffix(str(number))
        step, began, due = self._runs.execution(number, record, grant)
        attempt_limit = attempt_timeout_of(grant) or self._max_age
        if 0 < attempt_limit < (age := self._age(began)):
            self._overdue.add(StalledRun(age, number, saga, step, _owner(grant)))
            return
        self._count_if_uncertain(number, attempt_limit)
        if self._age(due) > self._max_age:
            self._busy.update((saga, pool(saga, record)))

    def _count_if_uncertain(self, number: int, limit: float) -> None:
        """Count a run if it began over `limit` seconds ago, and the notes do not reach so far."""
        if limit > 0 and (span := self._runs.unobserved(number)) is not None:
            begun, observed_since = span
            self._uncertain += self._age(observed_since) <= limit < self._age(begun)

    def result(self) -> StalledRuns:
        """Return the stalled runs, without those that wait for busy workers."""
        unattended = Stalled()
        for (pools, is_queued), waiting in self._waiting.items():
            is_draining = any(self._is_draining(saga, is_queued=is_queued) for saga in pools)
            if waiting.longest is not None and not is_draining:
                unattended.add(waiting.longest, waiting.ids)
        self._overdue.ids.sort()
        unattended.ids.sort()
        return StalledRuns(self._overdue, unattended, self._uncertain, self._held_back)

    def _is_draining(self, saga: str, *, is_queued: bool) -> bool:
        served = self._runs.served(saga), self._runs.served_new(saga) if is_queued else None
        is_served = any(time is not None and time >= self.due_before for time in served)
        return is_served or saga in self._busy

    def _age(self, time: int) -> float:
        return (self._now - time) / 1000


def _awaited(record: Transaction, participant: str) -> str:
    """Return what a due run waits for. For a new one that is a step, not a hook's vote."""
    if record.decision is not None:
        return participant
    return next((name for name in record.missing() if not is_hook(name)), participant)


def _owner(grant: Grant) -> str:
    return SIMPLE_OWNER if grant.simple else grant.holder.owner
