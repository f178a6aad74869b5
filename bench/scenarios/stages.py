"""Processor time of a request on the leader and on a follower."""

from __future__ import annotations

from pathlib import Path

from bench.load.jobs import Job
from bench.load.process import generate
from bench.scenarios.scenario import Plan
from bench.systems.nodes import HOST, running
from bench.systems.raftcoord import Raftcoord

STAGES = "processor time of a lock+unlock on the leader and on a follower, 64 clients"
CALLERS = 64


def stages(plan: Plan, folder: Path) -> dict[str, dict[str, float]]:
    """Return the microseconds per lock+unlock by node, in the form of `Results.stages`."""
    system = Raftcoord(folder)
    with running([system]):
        leader, others = system.roles()
        nodes = {"the leader": leader.child, "a follower": others[0].child}
        before = {label: node.cpu_seconds() for label, node in nodes.items()}
        job = Job(system.name, "lock", HOST, leader.port, CALLERS, plan.seconds, 1.0, "stages")
        cycles = max(1, generate(job).total)
        return {
            label: {"process": (node.cpu_seconds() - before[label]) * 1e6 / cycles}
            for label, node in nodes.items()
        }
