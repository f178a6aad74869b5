"""The local cluster on a system such as macOS, where only `ps` knows about other processes."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from raftcoord.local import processes
from raftcoord.local.data.layout import ClusterLayout
from raftcoord.local.processes import Identity
from tests import debian
from tests.cluster.harness import LocalCluster, wait_for
from tests.platforms import AS_DARWIN


@pytest.fixture(autouse=True)
def ps(monkeypatch: pytest.MonkeyPatch) -> str:
    """Make this process depend on `ps`, and return the path of that program."""
    monkeypatch.setattr(processes, "LINUX", False)
    return debian.program(lambda: shutil.which("ps"), "ps", "procps")


def test_the_supervisor_runs_ps_once_per_process(
    cluster: LocalCluster, tmp_path: Path, ps: str
) -> None:
    calls = tmp_path / "calls"
    (tmp_path / "sitecustomize.py").write_text(AS_DARWIN)
    (tmp_path / "ps").write_text(f'#!/bin/sh\necho "$@" >> "{calls}"\nexec "{ps}" "$@"\n')
    (tmp_path / "ps").chmod(0o755)
    for variable in ("PATH", "PYTHONPATH"):
        paths = filter(None, (str(tmp_path), os.environ.get(variable)))
        cluster.environment[variable] = os.pathsep.join(paths)
    screen = cluster.up()
    cluster.run("kill", "1")
    screen.shows("n1 died")
    wait_for(lambda: len(cluster.starts("n1")) == 2, "the restart of n1")
    cluster.shows_in_status("follower", 2)

    lines = calls.read_text().splitlines()
    assert len(lines) == len(set(lines)) == 5, "the supervisor, three nodes and one restart"
    recorded = json.loads(ClusterLayout(cluster.folder).running.read_text())
    assert [Identity(**entry).is_alive() for entry in recorded.values()] == [True] * 3


def test_a_zombie_is_not_alive() -> None:
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as child:
        identity = Identity.of(child.pid)
        assert identity.is_alive()
        child.kill()
        wait_for(lambda: not identity.is_alive(), "the unreaped child to count as ended")
