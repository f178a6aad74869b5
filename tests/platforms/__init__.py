"""Support for tests that need a particular operating system, and the tests of macOS and Windows.

The fixtures `macos` and `windows` put a sitecustomize.py on PYTHONPATH. Every Python process that
the test starts, and each of its descendants, then behaves as that system is documented to. On the
system itself the fixture changes nothing, so the same tests run there.
"""

import os
import shutil
import sys
from pathlib import Path

import pytest

from tests import debian
from tests.project.runner import ROOT


def require_linux(what: str) -> None:
    """Skip the running test on other systems, which lack `what`."""
    if sys.platform != "linux":
        pytest.skip(f"needs Linux for {what}")


def _emulate(monkeypatch: pytest.MonkeyPatch, folder: str, platform: str) -> None:
    paths = [str(ROOT), os.environ.get("PYTHONPATH")]
    if sys.platform != platform:
        require_linux(f"the emulation of {folder}")
        paths.insert(0, str(Path(__file__).with_name(folder)))
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(filter(None, paths)))


@pytest.fixture
def macos(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the test's child processes run as on macOS."""
    _emulate(monkeypatch, "macos", "darwin")
    debian.program(lambda: shutil.which("ps"), "ps", "procps")


@pytest.fixture
def windows(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the test's child processes run as on Windows."""
    _emulate(monkeypatch, "windows", "win32")
    monkeypatch.delenv("PYTHONIOENCODING", raising=False)
