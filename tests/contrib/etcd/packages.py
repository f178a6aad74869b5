"""Virtual environments for etcd's clients, which the project does not depend on."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from tests.contrib.harness.environment import TIMEOUT, Environment
from tests.project.runner import ROOT


class Packages:
    """A new virtual environment that every user may read.

    Args:
        python: the interpreter that it is based on.
    """

    def __init__(self, folder: Path, *requirements: str, python: str = sys.executable) -> None:
        environment = Environment(folder, python)
        environment.pip("install", *requirements)
        self.folder, self.python = folder, environment.python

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
            umask=0o022,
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
