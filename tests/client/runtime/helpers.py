"""Running a client in another process: a new interpreter or a fork."""

from __future__ import annotations

import os
import subprocess
import sys
import traceback
from collections.abc import Callable

from tests.client.harness import InspectedCluster
from tests.project.runner import ROOT

SIGNAL_IN_NEW_CHILD = """
import os, signal

def terminate():
    os.kill(os.getpid(), signal.SIGTERM)
    if signal.SIGTERM in signal.sigpending():
        os.write(2, b"the signal is held back\\n")

os.register_at_fork(after_in_child=terminate)
"""
"""Code that sends SIGTERM to each new child, before the hooks of later imports have run there."""


def started(cluster: InspectedCluster, code: str) -> subprocess.Popen[str]:
    """Start a Python program and return when it has printed `held`."""
    process = subprocess.Popen(
        [sys.executable, "-c", code, cluster.address],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    assert process.stdout.readline() == "held\n"
    return process


def in_child(scenario: Callable[[], None]) -> None:
    """Run a scenario in a forked process, and assert that it succeeds."""
    child = os.fork()
    if not child:
        status = 1
        try:
            scenario()
            status = 0
        except BaseException:  # noqa: BLE001  # the child must not go on as a second test run
            traceback.print_exc()
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0
