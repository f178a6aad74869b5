"""Virtual environments for tests of the installed package and of third-party software.

uv fills them with links into its cache, and compiles nothing. Python then compiles only the modules
that a test imports, once per environment.
"""

from __future__ import annotations

import atexit
import os
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path

from tests.project.constraints import warn_of_unpinned
from tests.project.runner import ROOT

TIMEOUT = 300


def uv(*args: str | Path) -> None:
    """Run uv with pip's constraints. Every user may read the files that it creates."""
    constraints = os.environ["PIP_CONSTRAINT"]
    variables = {**os.environ, "UV_CONSTRAINT": constraints, "UV_BUILD_CONSTRAINT": constraints}
    if variables.get("SSL_CERT_FILE") == os.devnull:  # set by tests/conftest.py, for OpenSSL
        del variables["SSL_CERT_FILE"]
    options = ["--quiet", "--system-certs", "--no-python-downloads"]
    if "PIP_NO_INDEX" in variables:
        options.append("--offline")
    command = [sys.executable, "-m", "uv", *options, *map(str, args)]
    subprocess.run(command, env=variables, check=True, timeout=TIMEOUT, umask=0o022)


@cache
def built_wheel() -> Path:
    """Return a wheel of this checkout, which is built once per process."""
    folder = Path(tempfile.mkdtemp(prefix="raftcoord-wheel-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    # A build writes files into its source folder.
    bytecode = shutil.ignore_patterns("__pycache__")
    shutil.copytree(ROOT / "raftcoord", folder / "raftcoord", ignore=bytecode)
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, folder)
    uv("build", "--wheel", "--python", sys.executable, folder)
    (wheel,) = folder.glob("dist/raftcoord-*.whl")
    return wheel


class Environment:
    """New virtual environment with no package but pip.

    Args:
        python: the interpreter that it is based on.
    """

    def __init__(self, folder: Path, python: str = sys.executable) -> None:
        self.folder = folder
        self.python = str(folder / "bin" / "python")
        uv("venv", "--no-project", "--allow-existing", "--python", python, folder)
        uv("pip", "install", "--python", self.python, "pip")

    @property
    def wheel(self) -> Path:
        """Wheel of this checkout."""
        return built_wheel()

    def pip(self, *args: str) -> None:
        """Run a command of `uv pip` on this environment."""
        uv("pip", *args, "--python", self.python)
        warn_of_unpinned(self.folder)

    def run(self, *args: str, code: int = 0, **variables: str) -> str:
        """Return the output of a Python command that cannot import this checkout."""
        omitted = ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE")
        environment = {key: value for key, value in os.environ.items() if key not in omitted}
        done = subprocess.run(
            [self.python, *args],
            cwd=self.folder,
            env=environment | variables,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout
