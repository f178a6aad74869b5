"""Reference model of deadlines, in cluster time.

Nothing expires before its deadline, and nothing survives an entry with a later timestamp. Such an
entry must be appended within a second of the deadline.
"""

from __future__ import annotations

from collections.abc import Hashable
from heapq import heappop, heappush
from typing import Any

from chaos.simulation.judges.applied_log import Entry
from chaos.simulation.observer import Observer
from chaos.simulation.violation import Violation

LEASES = "leases"
LATE = 1_600
"""Maximum ms between a deadline and the entry that fires it: the guaranteed second (which covers a
leadership transfer), one clock step of a paused leader, and a heartbeat.
"""
PER_TERM = 1_000
"""Extra ms per leader change, because the old leader's last entry may be lost."""
AT_ONCE = 200
"""Number of events in one entry at which further expiries may be left to the next entry."""
ROOM_AGAIN = 2.0
"""Virtual seconds allowed for catching up after a full disk."""


class DeadlineModel(Observer):
    """All pending deadlines. Must read each entry after the models that set them."""

    def __init__(self) -> None:
        self._ends: dict[Hashable, int] = {}
        self._heap: list[tuple[int, int, Hashable]] = []
        self._count = 0
        self._term = 0
        self._world: Any = None
        self._full_at = float("-inf")
        self._read_at = float("-inf")
        self._appended: dict[int, float] = {}

    def set(self, key: Hashable, deadline: int) -> None:
        """Set or move a deadline."""
        self._ends[key] = deadline
        self._count += 1
        heappush(self._heap, (deadline, self._count, key))

    def drop(self, key: Hashable) -> None:
        """Cancel a deadline."""
        self._ends.pop(key, None)

    def over(self, entry: Entry, key: Hashable) -> None:
        """Record an expiry. Raises Violation if it is too early or too late."""
        deadline = self._ends.pop(key, None)
        if deadline is None:
            raise Violation(
                LEASES, f"{_name(key)} ends in entry {entry.number} but had no deadline"
            )
        if deadline > entry.clock:
            text = f"{_name(key)} ends in entry {entry.number}, at {entry.clock} ms,"
            raise Violation(LEASES, f"{text} {deadline - entry.clock} ms too early")
        terms = entry.term - self._term
        if entry.clock - deadline > LATE + PER_TERM * terms and not self._was_full(entry):
            text = (
                f"{_name(key)} was due at {deadline} ms; the first entry after that,"
                f" {entry.number}, says {entry.clock} ms"
            )
            raise Violation(LEASES, text)

    def deadline(self, key: Hashable) -> int | None:
        """Return the key's pending deadline, if any."""
        return self._ends.get(key)

    def first(self) -> tuple[Hashable, int] | None:
        """Return the key and time of the earliest deadline."""
        heap = self._heap
        while heap and self._ends.get(heap[0][2]) != heap[0][0]:
            heappop(heap)
        return (heap[0][2], heap[0][0]) if heap else None

    def began(self, world: Any) -> None:
        self._world = world

    def appended(self, time: float, member: str, index: int, term: int, command: bytes) -> None:
        self._appended.setdefault(index, time)

    def tick(self, time: float, world: Any) -> None:
        if self._is_full():
            self._full_at = time

    def read(self, entry: Entry) -> None:
        """Check that every deadline up to the entry's clock has fired."""
        self._term, self._read_at = entry.term, entry.time
        self._appended.pop(entry.number, None)
        heap, clock = self._heap, entry.clock
        while heap and heap[0][0] <= clock:
            deadline, _, key = heap[0]
            if self._ends.get(key) == deadline:
                if len(entry.events) >= AT_ONCE:
                    return
                text = f"{_name(key)} ends at {deadline} ms but survives entry {entry.number}"
                raise Violation(LEASES, f"{text}, at {clock} ms")
            heappop(heap)

    def _was_full(self, entry: Entry) -> bool:
        """Return whether a disk was full shortly before this entry or since the previous one."""
        written = self._appended.get(entry.number, entry.time)
        since = min(written - ROOM_AGAIN, self._read_at)
        return self._full_at > since or self._is_full()

    def _is_full(self) -> bool:
        members = getattr(self._world, "members", {})
        return any(member.disk.capacity is not None for member in members.values())


def _name(key: Hashable) -> str:
    return " ".join(map(str, key)) if isinstance(key, tuple) else str(key)
