"""Processor time of the nodes for many members and readers of one ring.

Each member and each reader is a separate Python client. Each case starts its own cluster.
"""

from __future__ import annotations

import subprocess
import sys
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.report.results import Sample
from bench.scenarios.scenario import Case, Plan, Scenario
from bench.systems.nodes import HOST, System, running
from bench.systems.processes import BenchError, die_with_parent
from bench.systems.raftcoord import Raftcoord

TIMEOUT = 300.0
"""Seconds for one case."""


def _steps(nodes: System, size: int, mode: str) -> dict[str, float]:
    """Run a crowd, and return the nodes' processor time for each of its steps.

    Raises BenchError if the crowd fails or times out.
    """
    addresses = ",".join(f"{HOST}:{node.port}" for node in nodes.nodes)
    spent: dict[str, float] = {}
    with subprocess.Popen(
        [sys.executable, "-m", "bench.load.crowd", addresses, "crowd", str(size), mode],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        cwd=nodes.source,
        start_new_session=True,
        preexec_fn=die_with_parent,  # noqa: PLW1509  # the bench has no other thread yet
    ) as crowd:
        assert crowd.stdin is not None
        assert crowd.stdout is not None
        timer = threading.Timer(TIMEOUT, crowd.kill)
        timer.start()
        try:
            before = nodes.cpu_seconds()
            for step in crowd.stdout:
                now = nodes.cpu_seconds()
                spent[step.strip()], before = now - before, now
                print(file=crowd.stdin, flush=True)
        finally:
            timer.cancel()
            crowd.kill()
    if "joined" not in spent:
        raise BenchError(f"{size} members failed, or did not settle within {TIMEOUT:g} s")
    return spent


def measure(size: int, mode: str, system: System, number: int) -> Sample:
    """Measure the seconds for the members' start, and the microseconds for one further join."""
    with TemporaryDirectory(dir=system.folder) as folder:
        nodes = Raftcoord(Path(folder) / "crowd", source=system.source)
        with running([nodes]):
            spent = _steps(nodes, size, mode)
    return Sample(spent["started"], cpu=spent["joined"] * 1e6)


class Crowds(Scenario):
    name = "crowds"
    title = "processor time of all nodes while a ring's members start together; CPU µs: one more"
    unit = "s"
    more_is_better = False
    repeats = False

    def cases(self, plan: Plan) -> Iterator[Case]:
        for size in sorted({max(plan.watchers // share, 2) for share in (100, 10, 1)}):
            for mode in ("advisory", "handoff"):
                label = f"{size:,} members, {size:,} readers, {mode}"
                yield Case(label, {"raftcoord": partial(measure, size, mode)})
