"""An interrupted benchmark stops its nodes and its load generator, and removes their data."""

import contextlib
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from bench.report.results import OURS
from cluster.environment import ROOT
from cluster.harness.waiting import wait_for
from raftcoord.local.processes import LINUX
from tests.bench.fake_cluster import alive

PROGRAM = """
import sys
from bench import folders
from bench.main import main
from bench.systems import KINDS
from tests.bench.fake_cluster import FakeCluster
folders.in_memory = lambda kind: False
KINDS[FakeCluster.name] = FakeCluster
print(main(sys.argv[1:]), flush=True)
sys.stdin.read()
"""
"""Runs the command on fake nodes and prints its exit status. It then stays alive, because Linux
would kill the children of a process that exits, and so hide a missing cleanup."""


def children_under_load(parent: int) -> list[int]:
    """Return all children once the load generator has opened a socket, and none before."""
    children = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
    for folder in (Path("/proc", child) for child in children):
        with contextlib.suppress(OSError):  # a process or a descriptor may vanish at any time
            if b"bench.load.generator" in (folder / "cmdline").read_bytes() and any(
                link.is_socket() for link in (folder / "fd").iterdir()
            ):
                return [int(child) for child in children]
    return []


@pytest.mark.skipif(not LINUX, reason="reads /proc")
def test_an_interrupted_run_leaves_no_processes_or_data(tmp_path: Path) -> None:
    options = ["--against", OURS, "--only", "locks", "--seconds", "60", "--data", str(tmp_path)]
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM, *options],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as bench:
        try:
            children = wait_for(lambda: children_under_load(bench.pid), "the load begins")
            bench.send_signal(signal.SIGTERM)  # the command handles it like Ctrl-C
            assert bench.stdout.readline().strip() == b"130"
            wait_for(lambda: not any(map(alive, children)), "all children exit", 10)
        finally:
            bench.kill()
    assert len(children) > 1
    assert list(tmp_path.glob("run-*")) == []
