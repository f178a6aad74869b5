"""External programs that tests need, installed from Debian if the caller asked for it."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import pytest

from cluster.environment import INSTALL

T = TypeVar("T")


def program(find: Callable[[], T | None], what: str, package: str) -> T:
    """Return `find()`, after installing the package if needed. Skip the test if that fails."""
    if os.environ.get(INSTALL) != "1" or not shutil.which("apt-get") or os.geteuid():
        found = find()
    else:
        import fcntl  # not available on Windows

        # Other test processes must wait, because `find` would also find a half-installed package.
        with (Path(tempfile.gettempdir()) / "raftcoord-apt.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            found = find()
            if found is None:
                _install(package)
                found = find()
    if found is None:
        pytest.skip(
            f"there is no {what}: Debian's package is {package}; as root, {INSTALL}=1 installs it"
        )
    return found


def _install(package: str) -> None:
    quiet = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    apt = ["apt-get", "-q", "-o", "DPkg::Lock::Timeout=100"]
    with suppress(subprocess.TimeoutExpired):
        for command in ("update", f"install -y --no-install-recommends {package}"):
            subprocess.run([*apt, *command.split()], env=quiet, check=False, timeout=300)
