"""Virtual environments for etcd's clients, which the project does not depend on."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.project.constraints import warn_of_unpinned
from tests.project.runner import ROOT

TIMEOUT = 300


class Packages:
    """A new virtual environment that every user may read. Skips the test if pip fails.

    Args:
        python: the interpreter that it is based on.
    """

    def __init__(self, folder: Path, *requirements: str, python: str = sys.executable) -> None:
        self.folder = folder
        self.python = str(folder / "bin" / "python")
        pip = [sys.executable, "-m", "pip", "--python", self.python]
        for command in (
            [python, "-m", "venv", "--without-pip", str(folder)],
            [*pip, "install", "-q", "--disable-pip-version-check", *requirements],
        ):
            done = subprocess.run(
                command, capture_output=True, text=True, timeout=TIMEOUT, umask=0o022
            )
            if done.returncode:
                pytest.skip(f"{', '.join(requirements)} cannot be installed: {done.stderr[-500:]}")
        warn_of_unpinned(folder)

    def attempt(self, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run Python with only these variables; others could name a proxy, a CA or a real etcd."""
        return subprocess.run(
            [self.python, *arguments],
            cwd=self.folder,
            env={"PATH": os.defpath, "HOME": str(self.folder), **variables},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT,
        )

    def run(self, *arguments: str, **variables: str) -> str:
        """Return the output of Python, which must succeed."""
        done = self.attempt(*arguments, **variables)
        assert done.returncode == 0, done.stdout
        return done.stdout

    def run_script(self, name: str, *arguments: str) -> str:
        """Return the output of a module in `tests.contrib.etcd.scripts`, which must succeed."""
        module = f"tests.contrib.etcd.scripts.{name}"
        return self.run("-m", module, *arguments, PYTHONPATH=str(ROOT))
