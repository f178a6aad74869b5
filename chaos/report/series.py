"""Throughput and latency of a history in time buckets of equal width."""

from __future__ import annotations

from dataclasses import dataclass, field

from chaos.history import FOREVER, OUTCOMES, SECOND, History, Operation, Outcome

_MILLISECOND = SECOND // 1000
WIDTHS = tuple(_MILLISECOND * ms for ms in (250, 500, 1000, 2000, 5000, 10_000, 30_000, 60_000))
MOST = 2000
"""Maximum number of buckets: over twice the plot's pixel columns, so zooming adds detail."""


@dataclass
class Series:
    """Measurements per bucket. Latencies are in seconds, or None for an empty bucket.

    Args:
        begin: start of the first bucket in nanoseconds.
        width: bucket width in nanoseconds.
        counts: number of operations by outcome.
        median: median latency.
        high: 99th percentile of latency.
        longest: maximum latency.
    """

    begin: int
    width: int
    counts: dict[Outcome, list[int]] = field(default_factory=dict)
    median: list[float | None] = field(default_factory=list)
    high: list[float | None] = field(default_factory=list)
    longest: list[float | None] = field(default_factory=list)

    @property
    def size(self) -> int:
        """Number of buckets."""
        return len(self.median)

    @property
    def seconds(self) -> float:
        """Total duration of all buckets."""
        return self.size * self.width / SECOND

    @property
    def centres(self) -> list[float]:
        """Middle of each bucket, in seconds since `begin`."""
        return [(bucket + 0.5) * self.width / SECOND for bucket in range(self.size)]

    def rate(self, outcome: Outcome, bucket: int) -> float:
        """Return the operations per second."""
        return self.counts[outcome][bucket] * SECOND / self.width


def measure(history: History) -> Series:
    """Bucket each operation by its end, or by its invocation if it never ended."""
    begin = history.begin
    last = max((_known(item) for item in history.operations), default=begin)
    last = max(last, max((item.at for item in history.faults), default=begin))
    width = next((one for one in WIDTHS if (last - begin) // one < MOST), WIDTHS[-1])
    size = (last - begin) // width + 1
    series = Series(begin, width, {outcome: [0] * size for outcome in OUTCOMES})
    latencies: list[list[int]] = [[] for _ in range(size)]
    for item in history.operations:
        bucket = (_known(item) - begin) // width
        series.counts[item.outcome][bucket] += 1
        if item.outcome == "ok" and "wait" not in item.arguments:
            latencies[bucket].append(item.end - item.begin)
    for found in latencies:
        found.sort()
        series.median.append(percentile(found, 50))
        series.high.append(percentile(found, 99))
        series.longest.append(percentile(found, 100))
    return series


def percentile(ordered: list[int], share: int) -> float | None:
    """Return the nearest-rank percentile of sorted nanoseconds, in seconds."""
    if not ordered:
        return None
    return ordered[max(0, -(-len(ordered) * share // 100) - 1)] / SECOND


def _known(item: Operation) -> int:
    return item.begin if item.end == FOREVER else item.end
