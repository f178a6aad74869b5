"""Invented results for testing the reports."""

from __future__ import annotations

from bench.machine_info import SyncFloor
from bench.report.results import Figure, Results


def results(*figures: Figure) -> Results:
    """Return results with these figures."""
    return Results(
        command="python3 -m bench",
        started="2026-01-01T00:00:00+00:00",
        took=600.0,
        surroundings={
            "cpu": "Abacus", "cores": 2, "memory_mib": 2048, "kernel": "Linux 6",
            "python": "CPython 3", "uvloop": "0.1", "aiohttp": "3.1", "file_system": "ext4",
        },
        busy_before=0.01,
        floor=SyncFloor(0.2, 0.4, 0.1, 0.3),
        versions={"raftcoord": "raftcoord 1", "etcd": "etcd 3"},
        idle={"raftcoord": 0.01},
        titles={"locks": "lock+unlock over HTTP", "failover": "killed", "variants": "otherwise"},
        figures=list(figures),
        stages={"the leader": {"journal": 100.0, "Raft": 200.0}, "a follower": {"journal": 120.0}},
    )  # fmt: skip
