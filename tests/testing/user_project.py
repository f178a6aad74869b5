"""A developer's runs of pytest, and the cluster that they must not touch."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftcoord.shared.cluster_name import VARIABLE
from raftcoord.testing import MemoryCluster
from tests.project.runner import ROOT


def run_pytest(
    folder: Path, *args: str, is_installed: bool = True, status: int = 0, **variables: str
) -> str:
    """Return the output of pytest.

    Args:
        is_installed: whether pytest loads raftcoord's plugin at its start. It loads no other.
        status: the exit status that it must have; 0 if all tests pass.
    """
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
    plugins = ["-p", "raftcoord.testing.plugin"] if is_installed else []
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *plugins, *args],
        cwd=folder,
        env=environment | variables,
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


@contextmanager
def other_cluster(name: str) -> Iterator[MemoryCluster]:
    """Run a cluster that clients cannot tell from a real one. Fails if it executes a write."""
    with pytest.MonkeyPatch.context() as environment:
        environment.delenv(VARIABLE, raising=False)
        cluster = MemoryCluster()
    with cluster:
        cluster.do(lambda server: setattr(server.node, "cluster", name))
        yield cluster
        assert cluster.do(lambda server: server.machine.applied) == 0
