"""A rolling restart of raftcoord, as docs/operate/runbooks.md describes it."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable, Sequence
from time import monotonic

from bench.errors import BenchError
from bench.systems.nodes import HOST, Node, System
from cluster.environment import ROOT
from cluster.harness.nodes import RAFTCOORD

UNIT = ROOT / "docs" / "deploy" / "raftcoord.service"


def restart_each_node(system: System, nodes: Sequence[Node], note: Callable[[str], None]) -> None:
    """Restart the nodes in this order. Kill one that outlasts the shipped unit's timeout.

    Args:
        note: takes a line about each stop.

    Raises:
        BenchError: `can-stop` has refused.
    """
    (timeout,) = re.findall(r"^TimeoutStopSec=(\d+)$", UNIT.read_text("utf-8"), re.MULTILINE)
    for child in (node.child for node in nodes):
        _require_can_stop(system, child.name)
        began = monotonic()
        child.request_exit()
        child.wait(float(timeout))
        note(f"{child.name} stopped in {monotonic() - began:.1f} s, with status {child.exit_code}")
        child.start()


def _require_can_stop(system: System, name: str) -> None:
    scheme = "https" if system.ca else "http"
    urls = ",".join(f"{scheme}://{HOST}:{node.port}" for node in system.nodes)
    command = [*RAFTCOORD, "cluster", "can-stop", name, "--wait", "1m", "--nodes", urls]
    command += ["--ca", system.ca] if system.ca else []
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        raise BenchError(f"{name} may not stop: {(done.stdout + done.stderr).strip()}")
