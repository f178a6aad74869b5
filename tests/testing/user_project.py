"""Runs of pytest in a user's folder."""

import os
import subprocess
import sys
from pathlib import Path

from tests.project.runner import ROOT


def run_pytest(folder: Path, *args: str, **variables: str) -> str:
    """Return the output of pytest with raftcoord's plugin alone. Fails unless all tests pass."""
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "raftcoord.testing.plugin", *args],
        cwd=folder,
        env=environment | variables,
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
