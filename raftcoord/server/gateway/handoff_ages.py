"""Time for which ring members have owed a handoff, and for which rings have been unchanged.

The replicated state has the versions that a member must acknowledge, but not their times. This node
therefore records when it applied each version. The ages are lower bounds: a version that it did not
see counts from the node's start, or from the snapshot that skipped the version.
"""

from collections.abc import Callable
from typing import Final

from raftcoord.machine.machine import Machine
from raftcoord.machine.rings.handoff import Incarnation

SLACK: Final = 1_000
"""Timestamps kept in addition to two per incarnation and per ring."""


class HandoffAges:
    """Times of recent ring versions, and of the older ones that a member has not acknowledged.

    Args:
        now: monotonic clock in seconds.
    """

    def __init__(self, machine: Machine, now: Callable[[], float]) -> None:
        self._machine = machine
        self._now = now
        self._times: dict[tuple[str, int], float] = {}
        self._complete_since = now()

    def record(self, ring: str, version: int) -> None:
        """Record that a ring has just reached a version."""
        self._times[ring, version] = self._now()
        rings = self._machine.rings
        if len(self._times) > 2 * (len(rings.handoff.incarnations) + len(rings.table)) + SLACK:
            self._compact()

    def of(self, ring: str, member: Incarnation) -> float:
        """Return the seconds since the first version that the member has not acknowledged."""
        return self._now() - self._since(ring, member)

    def of_version(self, ring: str, version: int) -> float:
        """Return the seconds since a ring reached its current version."""
        return self._now() - self._times.get((ring, version), self._complete_since)

    def _compact(self) -> None:
        """Keep only the times of current versions and outstanding handoffs."""
        current = [(name, ring.version) for name, ring in self._machine.rings.table.rows.items()]
        self._times = {key: self._times.get(key, self._complete_since) for key in current} | {
            (ring, member.released + 1): self._since(ring, member)
            for (ring, _), member in self._machine.rings.handoff.incarnations.rows.items()
            if member.waited_for
        }
        self._complete_since = self._now()

    def snapshot_installed(self) -> None:
        """Let the versions that a snapshot skipped count from now."""
        self._complete_since = self._now()

    def _since(self, ring: str, member: Incarnation) -> float:
        return self._times.get((ring, member.released + 1), self._complete_since)
