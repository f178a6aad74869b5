"""Reference model of deadlines, in cluster time.

Nothing expires before its deadline, and nothing survives an entry with a later clock, unless the
machine has a backlog of expiries. `service.expiry` checks that the leader appends such an entry.
"""

from __future__ import annotations

from heapq import heappop, heappush
from itertools import count

from chaos.simulation.judges.base import LEASES
from chaos.simulation.judges.models.model import Entry, Model
from chaos.simulation.violation import Violation
from raftcoord import commands

PRIORITY_COMMANDS: frozenset[type] = frozenset(
    (
        commands.KeepAlive,
        commands.CloseSession,
        commands.ReleaseLock,
        commands.ReleaseLocks,
        commands.ForceRelease,
        commands.AcknowledgeRing,
        commands.RefreshLock,
        commands.CancelAcquire,
        commands.CancelWait,
        commands.VoteTransaction,
        commands.CommitTransaction,
        commands.RollbackTransaction,
        commands.AcknowledgeTransaction,
        commands.StepRun,
        commands.SimpleUnlock,
        commands.SimpleCommit,
        commands.SimpleRollback,
    )
)
"""Commands that renew, release or decide. A client that was on time must not lose to an expiry."""


class DeadlineModel(Model):
    """All pending deadlines, by a name such as "session 7".

    Attributes:
        clock: cluster time at the command that the models are reading; `Models` sets it.
        fired: (name, time) of the deadlines that fired with the last command.
    """

    def __init__(self) -> None:
        self.clock = 0
        self.fired: list[tuple[str, int]] = []
        self._firing: list[tuple[str, int]] = []
        self._ends: dict[str, int] = {}
        self._heap: list[tuple[int, int, str]] = []
        self._order = count()

    def set(self, name: str, deadline: int) -> None:
        """Set or move a deadline."""
        self._ends[name] = deadline
        heappush(self._heap, (deadline, next(self._order), name))

    def drop(self, name: str) -> None:
        """Cancel a deadline."""
        self._ends.pop(name, None)

    def fire(self, name: str) -> None:
        """Record an expiry. Raises Violation if it is too early."""
        deadline, clock = self._ends.pop(name, None), self.clock
        if deadline is None:
            raise Violation(LEASES, f"{name} ends but had no deadline")
        if deadline > clock:
            raise Violation(LEASES, f"{name} ends at {clock} ms, {deadline - clock} ms too early")
        self._firing.append((name, deadline))

    def is_pending(self, name: str) -> bool:
        """Return whether the deadline is set and lies in the future."""
        return self._ends.get(name, 0) > self.clock

    def first(self) -> tuple[str, int] | None:
        """Return the name and time of the earliest deadline."""
        heap = self._heap
        while heap and self._ends.get(heap[0][2]) != heap[0][0]:
            heappop(heap)
        return (heap[0][2], heap[0][0]) if heap else None

    def read(self, entry: Entry) -> None:
        self.fired, self._firing = self._firing, []
        first = self.first()
        if first is not None and first[1] <= entry.clock and not entry.backlog:
            text = f"{first[0]} ends at {first[1]} ms but survives until {entry.clock} ms"
            raise Violation(LEASES, text)
