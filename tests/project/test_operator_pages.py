"""The page for operators is done as it is written, from its first line to its last."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from cluster.places import free_port
from raftcoord.errors import (
    CannotListen,
    ConfigInvalid,
    DataDamaged,
    DataMissing,
    NodeError,
    NodeTooOld,
)
from raftcoord.server.process import NOT_PERMITTED
from tests.house.runner import ROOT


@pytest.mark.timeout(600)
def test_everything_in_it_works(tmp_path: Path) -> None:
    pytest.importorskip("cryptography")
    page = (ROOT / "docs" / "operating.md").read_text()
    script = "\n".join(re.findall(r"^```sh\n(.*?)^```", page, re.M | re.S))
    port = free_port(3)
    script = re.sub(r"\b(1?)808([1-3]|\$n)", lambda found: _moved(port, *found.groups()), script)
    command = tmp_path / "raftcoord"
    command.write_text(f'#!/bin/sh\nexec {sys.executable} -m raftcoord "$@"\n')
    command.chmod(0o755)
    path = f"{tmp_path}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    process = subprocess.Popen(
        ["bash", "-euc", f"trap 'kill $(jobs -p)' EXIT\n{script}"],
        cwd=tmp_path,
        # Other work on this machine shall not look like a leader that fell.
        env={
            **os.environ,
            "PATH": path,
            "PYTHONPATH": str(ROOT),
            "RAFTCOORD_RAFT_ELECTION_TIMEOUT": "2",
        },
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    try:
        said, errors = process.communicate()
    finally:
        with suppress(ProcessLookupError):  # the nodes too, if the time limit ends the test
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    assert process.returncode == 0, errors
    roles = [re.findall(r"\b(leader|follower)\b", said[at:]) for at in (0, -400)]
    assert [sorted(found[-3:]) for found in roles] == [["follower", "follower", "leader"]] * 2
    assert said.count("begins with orders as of revision") == 3


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="there is no systemd")
def test_the_unit_is_one(tmp_path: Path) -> None:
    text = (ROOT / "docs" / "deploy" / "raftcoord.service").read_text()
    unit = tmp_path / "raftcoord.service"
    unit.write_text(text.replace("/opt/raftcoord/bin/raftcoord", sys.executable))
    command = ["systemd-analyze", "verify", "--man=no", unit]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
    (statuses,) = re.findall(r"^RestartPreventExitStatus=(.*)$", text, re.M)
    final = (DataDamaged, DataMissing, NodeTooOld, ConfigInvalid)
    assert {str(error.exit_code) for error in final} | {"64", str(NOT_PERMITTED)} == {
        *statuses.split()
    }
    # Bugs, other programs and disks may give way.
    assert not {NodeError.exit_code, CannotListen.exit_code} & {*map(int, statuses.split())}


def _moved(port: int, peer: str, last: str) -> str:
    """A port of the page, where nobody else is."""
    base = port + (10_000 if peer else 0)
    return f"$(({base - 1} + $n))" if last == "$n" else str(base - 1 + int(last))
