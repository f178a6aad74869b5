"""Survey of the `Saga` runs that stand still: a function runs for long, or no worker takes the run.

A due run is not unattended while it waits behind other runs of its saga. That is so if a worker has
taken a waiting run within the threshold, or still advances one that has been due for longer.
"""

import asyncio
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from raftcoord.machine.locks.events import SIMPLE_OWNER
from raftcoord.machine.locks.grants import Grant
from raftcoord.machine.transactions.records import Transaction
from raftcoord.machine.transactions.table import LISTED
from raftcoord.server.gateway.gateway import Gateway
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
    """

    overdue: Stalled
    unattended: Stalled
    uncertain: int = 0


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
        lists = gateway.machine.transactions.stored.lists
        numbers = [number for state in LISTED for number in lists[state].rows]
        for start in range(0, len(numbers), RUNS_PER_BATCH):
            if start:
                await asyncio.sleep(0)
            for number in numbers[start : start + RUNS_PER_BATCH]:
                survey.examine(number)
        self._last = survey.result()
        self._valid_until = gateway.loop.time() + len(numbers) // RUNS_PER_SECOND


class _Survey:
    """State of one scan."""

    def __init__(self, gateway: Gateway, max_age: float) -> None:
        self._machine = gateway.machine
        self._runs = gateway.saga_runs
        self._now = gateway.machine.clock + gateway.clock_lag()
        self._max_age = max_age
        self._overdue = Stalled()
        self._waiting: dict[tuple[str, ...], Stalled] = {}
        self._busy: set[str] = set()
        self._uncertain = 0

    def examine(self, number: int) -> None:
        """Count a transaction if it is a run that stands still."""
        record = self._machine.transactions.table.get(number)
        if record is None or not (prefixes := self._runs.prefixes(number, record)):
            return
        grant = self._runs.grant(number, prefixes)
        since = self._runs.repeated_since(number, record)
        limit = max(self._max_age, (grant and _attempt_timeout(grant)) or 0)
        if since is not None and self._max_age > 0 and limit < (age := self._age(since)):
            _, step = self._runs.due(number, record)
            self._overdue.add(StalledRun(age, number, prefixes[0], step, _owner(grant)))
            return
        if grant is None:
            due, step = self._runs.due(number, record)
            if 0 < self._max_age < (age := self._age(due)):
                waiting = self._waiting.setdefault(tuple(prefixes), Stalled())
                waiting.add(StalledRun(age, number, prefixes[0], _awaited(record, step)))
            else:
                self._count_if_uncertain(number, self._max_age)
            return
        saga = grant.name.removesuffix(str(number))
        step, began, due = self._runs.execution(number, record, grant)
        attempt_limit = _attempt_timeout(grant) or self._max_age
        if 0 < attempt_limit < (age := self._age(began)):
            self._overdue.add(StalledRun(age, number, saga, step, _owner(grant)))
            return
        self._count_if_uncertain(number, attempt_limit)
        if self._age(due) > self._max_age:
            self._busy.add(saga)

    def _count_if_uncertain(self, number: int, limit: float) -> None:
        """Count a run if it began over `limit` seconds ago, and the notes do not reach so far."""
        if limit > 0 and (span := self._runs.unobserved(number)) is not None:
            begun, observed_since = span
            self._uncertain += self._age(observed_since) <= limit < self._age(begun)

    def result(self) -> StalledRuns:
        """Return the stalled runs, without those that wait for busy workers."""
        unattended = Stalled()
        for prefixes, waiting in self._waiting.items():
            if waiting.longest is not None and not any(map(self._is_draining, prefixes)):
                unattended.add(waiting.longest, waiting.ids)
        self._overdue.ids.sort()
        unattended.ids.sort()
        return StalledRuns(self._overdue, unattended, self._uncertain)

    def _is_draining(self, saga: str) -> bool:
        served = self._runs.served(saga)
        return saga in self._busy or (served is not None and self._age(served) <= self._max_age)

    def _age(self, time: int) -> float:
        return (self._now - time) / 1000


def _awaited(record: Transaction, participant: str) -> str:
    """Return what a due run waits for. For a new one that is a step, not a hook's vote."""
    if record.decision is not None:
        return participant
    return next((name for name in record.missing() if not is_hook(name)), participant)


def _owner(grant: Grant | None) -> str:
    if grant is None:
        return "one process after another"
    return SIMPLE_OWNER if grant.simple else grant.holder.owner


def _attempt_timeout(grant: Grant) -> float | None:
    """Return the seconds that the holder allows each attempt. Any client can write the `meta`."""
    seconds = (grant.meta or {}).get("attempt_timeout")
    return seconds if type(seconds) in (int, float) and seconds and seconds > 0 else None
