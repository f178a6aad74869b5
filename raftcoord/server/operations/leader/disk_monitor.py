"""Detection of disks that stay slow. A single slow sync is common, and needs no operator."""

from collections.abc import Callable
from math import ceil
from typing import Final

from raftcoord.consensus.node import PROBE
from raftcoord.consensus.raft.core import HANG
from raftcoord.consensus.rules.slow_disks import is_slow, supported_ttl
from raftcoord.consensus.status import NodeStatus
from raftcoord.server.operations.health_problems import HealthProblem

INTERVAL: Final = 1.0
"""Seconds between samples."""
SUSTAINED: Final = ceil((HANG + 2 * PROBE) / INTERVAL) + 1
"""Consecutive samples that make a disk slow. One sync shows in fewer: while it is pending, and on
an idle node until the second probe after it."""


class DiskMonitor:
    """Sampler of the sync times that a node knows: its own and, as leader, its followers'.

    Attributes:
        slow: the latest sync time of each member whose disk stays slow, in seconds.
    """

    def __init__(self, status: Callable[[], NodeStatus]) -> None:
        self.slow: dict[str, float] = {}
        self._status = status
        self._slow_samples: dict[str, int] = {}

    def sample(self) -> None:
        """Update `slow`. The last report of a silent member may be out of date."""
        status = self._status()
        peers = {name: it for name, it in status.peers.items() if it.connected and it.answers}
        syncs = {name: peer.sync_seconds or 0.0 for name, peer in peers.items()}
        syncs[status.id] = status.sync_seconds
        counts = {
            name: self._slow_samples.get(name, 0) + 1 for name in syncs if is_slow(syncs[name])
        }
        self._slow_samples = counts
        self.slow = {name: syncs[name] for name in sorted(counts) if counts[name] >= SUSTAINED}

    def problems(self) -> list[HealthProblem]:
        """Return a problem for each slow disk. A disk that hangs has a problem of its own."""
        status = self._status()
        return [
            HealthProblem(
                "disk-slow", node=name, sync_ms=round(sync * 1000), ttl=ceil(supported_ttl(sync))
            )
            for name, sync in self.slow.items()
            if name != status.id or not status.disk_hangs
        ]
