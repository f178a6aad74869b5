"""Which of a saga's due runs goes first, so that neither an outage nor a backlog spreads.

In the order of their times alone, retries that hang would occupy all workers until the healthy runs
time out. Each run is therefore in a lane, and three rules choose between the lanes:

1. Healthy and failing runs each get half of the busy workers. Within the failing half, steps get
   half, and undos and hooks the other. A kind with no due run leaves its half to the other.
2. A queued run has no timeout yet, so it waits for the healthy runs that have one. While retries
   of steps succeed, it waits for those too, or the runs from an outage would time out after it.
3. A full cluster holds back the runs that have completed no step, and so have no result to lose.
   A wait counts as a step from its pause on, because it must be able to time out.

Each queue divides only the workers that claim from it. If that holds at every node and for every
version of the workers, it holds for their sum. A count of all locks would instead include the
callers of `Saga.run`, which are no workers.
"""

from collections.abc import Callable, Mapping
from enum import IntEnum
from typing import Final

from msgspec import Struct

from raftcoord.machine.budget import MEMORY, OVERDRAWN_PERCENT, Budget
from raftcoord.machine.transactions.records import Transaction
from raftcoord.shared.saga_hooks import is_hook

FULL_PERCENT: Final = 105
"""Use of the budget above which runs are held back. Admission stops at 100 %, so only the results
of begun runs lead there, and their end frees the space again."""
assert 100 < FULL_PERCENT < OVERDRAWN_PERCENT
HUNG: Final = 300.0
"""Seconds after which a run of the preferred kind no longer counts as its kind's. Otherwise a few
runs that hang for ever would leave all remaining workers to the other kind."""
SHORTEST_TURN: Final = 0.001
"""Seconds that a run counts at least. That is the resolution of uvloop's clock."""
PASSES: Final = 2
"""Retries that may overtake queued runs after each one that succeeds. With more than one, their
share of the workers grows. Retries that hang earn none, and one that fails ends it."""


class Lane(IntEnum):
    """The kind of a run that waits. First steps have their own lanes, so as to be held back."""

    BEGUN = 0
    """It is healthy, and has completed a step, has begun a wait or is decided."""
    STARTED = 1
    """It is healthy, and at its first step with a running timeout."""
    QUEUED = 2
    FAILING_FIRST_STEP = 3
    FAILING_LATER_STEP = 4
    FAILING_AFTER_DECISION = 5


BEGUN, STARTED, QUEUED, FAILING_FIRST_STEP, FAILING_LATER_STEP, FAILING_AFTER_DECISION = Lane
NEVER_HELD: Final = BEGUN, FAILING_LATER_STEP, FAILING_AFTER_DECISION


class Due(Struct, frozen=True, order=True, gc=False):
    """The next attempt of a run.

    Attributes:
        time: seconds, by `DueRuns.now`.
        step: the participant whose function is due then.
        failures: `SagaRuns.failures` when that was computed.
        pauses: the same of `SagaRuns.pauses`.
    """

    time: float
    number: int
    step: str
    failures: int
    lane: Lane = BEGUN
    pauses: int = 0


def is_at_first_step(record: Transaction) -> bool:
    """Return whether the replicated state shows that no function of a run has ended yet."""
    if record.decision is not None:
        return False
    for one in record.participants:
        if one.vote is None:
            break
        if not is_hook(one.name):
            return False
    return True


def lane_of(record: Transaction, *, is_failing: bool, has_paused: bool) -> Lane:
    """Return the lane of an unfinished run."""
    if is_at_first_step(record) and not has_paused:
        if is_failing:
            return FAILING_FIRST_STEP
        return QUEUED if record.is_queued else STARTED
    if not is_failing:
        return BEGUN
    return FAILING_LATER_STEP if record.decision is None else FAILING_AFTER_DECISION


def is_full(budget: Budget) -> bool:
    """Return whether further runs would take the state to where results are dropped."""
    limit = budget.limit(MEMORY)
    return limit is not None and budget.used * 100 > limit * FULL_PERCENT


class _Halves:
    """Workers that are divided between two kinds of run.

    A single worker, or the odd one, cannot be halved. The kinds share its time instead: after each
    run of the limited kind, the preferred kind may use it for as long.

    Attributes:
        preferred: the runs of that kind that occupy a worker → since when, oldest first.
        limited: the same of the other kind.
    """

    def __init__(self) -> None:
        self.preferred: dict[int, float] = {}
        self.limited: dict[int, float] = {}
        self._owed = 0.0

    def choose(self, preferred: Due | None, limited: Due | None, now: float) -> Due | None:
        """Return the run whose kind has its turn."""
        if preferred is None or limited is None:
            return preferred or limited
        while self.preferred and self.preferred[oldest := next(iter(self.preferred))] < now - HUNG:
            del self.preferred[oldest]
        excess = len(self.limited) - len(self.preferred)
        return limited if excess < 0 or (excess == 0 and self._owed <= 0) else preferred

    def end(self, number: int, now: float) -> None:
        """Stop counting a run, and account for its time."""
        if number in self.preferred:
            self._owed -= max(now - self.preferred.pop(number), SHORTEST_TURN)
        elif number in self.limited:
            self._owed = max(now - self.limited.pop(number), SHORTEST_TURN)

    def cancel(self, number: int) -> None:
        """Stop counting a run that no worker has got."""
        self.preferred.pop(number, None)
        self.limited.pop(number, None)


class BusyWorkers:
    """The runs that the workers of one queue execute, or are about to claim."""

    def __init__(self) -> None:
        self._all = _Halves()
        self._failing = _Halves()
        self._passes = 0

    def choose(self, firsts: Mapping[Lane, Due], now: float) -> Due | None:
        """Return the run for the next worker, given the first run of each lane."""
        if len(firsts) == 1:
            (only,) = firsts.values()
            return only if only.time <= now else None

        def first_due(*lanes: Lane) -> Due | None:
            found = (firsts[lane] for lane in lanes if lane in firsts)
            return min((due for due in found if due.time <= now), default=None)

        step = first_due(FAILING_FIRST_STEP, FAILING_LATER_STEP)
        failing = self._failing.choose(step, first_due(FAILING_AFTER_DECISION), now)
        healthy = first_due(BEGUN, STARTED)
        if healthy is None and step is not None and self._passes:
            return failing
        return self._all.choose(healthy or first_due(QUEUED), failing, now)

    def add(self, number: int, lane: Lane, now: float) -> None:
        """Count a run as occupying a worker."""
        if lane < FAILING_FIRST_STEP:
            self._all.preferred[number] = now
            return
        self._all.limited[number] = now
        if lane == FAILING_AFTER_DECISION:
            self._failing.limited[number] = now
        else:
            self._failing.preferred[number] = now
            self._passes = max(self._passes - 1, 0)

    def end(self, number: int, now: float, has_succeeded: Callable[[int], bool]) -> None:
        """Stop counting a run that is finished or unlocked."""
        if number in self._all.limited:
            if number in self._failing.preferred:
                self._passes = PASSES if has_succeeded(number) else 0
            self._failing.end(number, now)
        self._all.end(number, now)

    def cancel(self, number: int) -> None:
        """Stop counting a run whose claim has failed."""
        self._all.cancel(number)
        self._failing.cancel(number)
