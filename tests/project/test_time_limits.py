"""Check that a hanging test is stopped and reported, and that the remaining tests run."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.project.runner import ROOT

HEAD = "import threading, time, pytest\n"
HANGING = f"""{HEAD}
@pytest.mark.timeout(4)
def test_waits():
    threading.Event().wait()

@pytest.mark.timeout(0.5)
def test_ignores_the_limit():
    while True:
        try:
            time.sleep(60)
        except BaseException:
            pass

def test_passes():
    pass
"""
HANGING_CLEANUP = f"""{HEAD}
@pytest.fixture
def sticky():
    yield
    threading.Event().wait()

@pytest.mark.timeout(0.5)
def test_fails(sticky):
    assert False
"""
LEFT_THREAD = f"""{HEAD}
def test_leaves_a_thread():
    threading.Thread(target=threading.Event().wait).start()
"""


def run_pytest(folder: Path, text: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run pytest on a file with this text and with the hooks of this suite."""
    (folder / "test_hanging.py").write_text(text)
    config = ("-c", str(ROOT / "pyproject.toml"), "--rootdir", str(folder), "-p", "tests.conftest")
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *config, *arguments, str(folder)],
        cwd=ROOT,
        env={**os.environ, "COLUMNS": "400"},  # the summary is cut at the width of the terminal
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=100,
    )


def test_hanging_tests_are_named_and_the_others_run(tmp_path: Path) -> None:
    done = run_pytest(tmp_path, HANGING, "-n", "1", "--dist", "worksteal")
    assert done.returncode == 1
    _, _, summary = done.stdout.partition("short test summary info")
    assert "::test_waits - Failed: Timeout (>4.0s)" in summary
    assert "::test_ignores_the_limit - worker 'gw0' crashed" in summary
    assert "2 failed, 1 passed" in summary


@pytest.mark.parametrize(
    ("text", "place"), [(HANGING_CLEANUP, "in sticky"), (LEFT_THREAD, "in _shutdown")]
)
def test_a_process_that_cannot_end_is_ended_with_its_stacks(
    tmp_path: Path, text: str, place: str
) -> None:
    done = run_pytest(tmp_path, text, "-n", "0", "--timeout", "2")
    assert done.returncode == 1
    assert "Timeout (0:00:0" in done.stderr
    assert place in done.stderr
