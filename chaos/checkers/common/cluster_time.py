"""Lower bounds on elapsed cluster time, for detecting late expiry.

Cluster time follows the leader's clock and stops without a leader. Accepted writes prove that there
was a leader, so time between closely spaced writes counts as elapsed and longer gaps do not.
`LOST_FRACTION` and `SLACK` together allow for the remaining losses: a leader change between two
writes, or a clock that is 1% slow.

If clocks exceeded their error bounds, no time counts as elapsed.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from itertools import accumulate, pairwise

from chaos.checkers.common.cache import per_history
from chaos.checkers.common.clocks import CLOCKS_HONEST
from chaos.history import FOREVER, SECOND, History, Operation

MAX_GAP = SECOND // 4
"""Maximum nanoseconds between two writes that count as continuous. A write that takes longer is
ignored, because its time of acceptance is too imprecise.
"""
RESOLUTION = SECOND // 10
"""Resolution of `ElapsedTime.after` in nanoseconds."""
LOST_FRACTION = 0.05
"""Fraction of the time that may be lost outside gaps."""
SLACK = 5.0
"""Additional seconds that may be lost."""
ROUNDING = 0.002
"""Tolerance for the rounded durations in responses, in seconds."""
COLLECTED = 1.0
"""Seconds of cluster time within which an expired object is collected."""
WRITES = frozenset(
    (
        "lock.acquire",
        "lock.release",
        "lock.refresh",
        "election.campaign",
        "election.resign",
        "election.refresh",
        "session.open",
        "session.keepalive",
        "session.close",
        "ring.join",
        "ring.leave",
        "transaction.begin",
        "transaction.vote",
        "transaction.commit",
        "transaction.rollback",
        "transaction.ack",
        "key.put",
        "key.delete",
        "keys.commit",
        "simple.lock",
        "simple.unlock",
        "simple.prepare",
        "simple.commit",
        "simple.rollback",
    )
)
"""Operations that prove a working leader when acknowledged."""


class ElapsedTime:
    """A clock that stops during gaps between operations.

    Args:
        signs: operations that prove by their response that time was advancing.
        counts: false if no time may be counted at all.
    """

    def __init__(self, signs: Iterable[Operation], counts: bool = True) -> None:
        ends = sorted(item.end for item in signs if item.end - item.begin <= MAX_GAP)
        self._counts = counts and bool(ends)
        self._first = ends[0] if ends else 0
        gaps = [(a, b) for a, b in pairwise(ends) if b - a > MAX_GAP]
        if ends:
            gaps.append((ends[-1], FOREVER))
        self._begins = [begin for begin, _ in gaps]
        self._lengths = [end - begin for begin, end in gaps]
        # A write next to a gap may have been timestamped slightly before its response.
        self._lost = [0, *accumulate(length + MAX_GAP for length in self._lengths)]

    def between(self, since: int, until: int) -> float:
        """Return the elapsed seconds, before subtracting tolerances."""
        if not self._counts or until <= since:
            return 0.0
        return max(self._reading(until) - self._reading(since), 0) / SECOND

    def after(self, since: int, seconds: float) -> int:
        """Return the first time at which `seconds` have elapsed, or `FOREVER`."""
        if not self._counts:
            return FOREVER
        low, high = since, self._begins[-1]
        if self.between(since, high) < seconds:
            return FOREVER
        while high - low > RESOLUTION:
            middle = (low + high) // 2
            if self.between(since, middle) < seconds:
                low = middle
            else:
                high = middle
        return high

    def _reading(self, moment: int) -> int:
        moment = max(moment, self._first)
        number = bisect_right(self._begins, moment) - 1
        if number < 0:
            return moment
        inside = min(moment - self._begins[number], self._lengths[number])
        return moment - self._lost[number] - inside - MAX_GAP

    def expired(self, since: int, seconds: float, at: int, left: float = 0.0) -> bool:
        """Return whether a lease of `seconds` at `since` cannot have `left` seconds left at
        `at`."""
        late = seconds + COLLECTED + SLACK - left
        if not self._counts or at - since <= late * SECOND:
            return False
        return self.between(since, at) * (1 - LOST_FRACTION) > late


@per_history
def cluster_time(history: History) -> ElapsedTime:
    """Return the elapsed time proven by accepted writes."""
    honest = history.run.get(CLOCKS_HONEST) is not False
    writes = (item for item in history.operations if item.ok and item.kind in WRITES)
    return ElapsedTime(writes, honest)


@per_history
def fault_free_time(history: History) -> ElapsedTime:
    """Return the same as `cluster_time`, excluding the time from each fault to its recovery."""
    periods = _fault_periods(history)
    begins = [begin for begin, _ in periods]
    ends = list(accumulate((end for _, end in periods), max))  # periods may overlap

    def is_calm(moment: int) -> bool:
        number = bisect_right(begins, moment) - 1
        return number < 0 or moment > ends[number]

    writes = (item for item in history.operations if item.ok and item.kind in WRITES)
    return ElapsedTime(item for item in writes if is_calm(item.end))


def _fault_periods(history: History) -> list[tuple[int, int]]:
    """Return the times of the first and last event of each round of faults."""
    rounds: dict[int, tuple[int, int]] = {}
    for fault in history.faults:
        begin, _ = rounds.get(fault.round, (fault.at, fault.at))
        rounds[fault.round] = (begin, FOREVER if fault.what == "no-recovery" else fault.at)
    rounds.pop(0, None)  # events outside rounds are instantaneous
    return sorted(rounds.values())
