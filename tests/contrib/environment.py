"""Virtual environment with the built wheel, for tests of the installed package."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.project.constraints import warn_of_unpinned
from tests.project.runner import ROOT


class Environment:
    """New virtual environment, and a wheel of this checkout that is not installed yet."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        subprocess.run([sys.executable, "-m", "venv", folder], check=True, timeout=120)
        # A build writes files into its source folder.
        wheels, sources = folder / "wheels", folder / "sources"
        shutil.copytree(ROOT / "raftcoord", sources / "raftcoord")
        for name in ("pyproject.toml", "README.md", "LICENSE"):
            shutil.copy(ROOT / name, sources)
        self.pip("wheel", "--no-deps", "--wheel-dir", str(wheels), str(sources))
        (self.wheel,) = wheels.glob("raftcoord-*.whl")

    @property
    def python(self) -> str:
        """Path of its interpreter."""
        return str(self.folder / "bin" / "python")

    def pip(self, *args: str) -> None:
        self.run("-m", "pip", "-q", "--disable-pip-version-check", *args)
        warn_of_unpinned(self.folder)

    def run(self, *args: str, code: int = 0, **variables: str) -> str:
        """Return the output of a Python command that cannot import this checkout."""
        environment = {key: value for key, value in os.environ.items() if key != "PYTHONPATH"}
        done = subprocess.run(
            [self.folder / "bin" / "python", *args],
            cwd=self.folder,
            env=environment | variables,
            capture_output=True,
            text=True,
            timeout=300,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout
