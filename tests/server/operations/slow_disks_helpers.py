"""Node statuses with chosen sync times, and repeated sampling by a `DiskMonitor`."""

from typing import Any

from raftcoord.consensus.status import NodeStatus
from raftcoord.server.operations.leader.disk_monitor import SUSTAINED, DiskMonitor
from tests.server.operations.members_helpers import member, status

DOWN = 99
"""The last sync time of a member that is no longer connected."""


def with_syncs(own: float, *others: float | None, **changes: Any) -> NodeStatus:
    """Return the status of n1, given the sync times of n1, n2, and so on."""
    peers = {
        f"n{at}": member(sync_seconds=sync, connected=sync != DOWN)
        for at, sync in enumerate(others, 2)
    }
    return status(sync_seconds=own, own=member(sync_seconds=own), peers=peers, **changes)


def sampled(monitor: DiskMonitor, times: int = SUSTAINED) -> DiskMonitor:
    for _ in range(times):
        monitor.sample()
    return monitor
