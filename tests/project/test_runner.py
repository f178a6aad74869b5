"""The exit status of `python3 -m tests` includes the static checks."""

import os
import subprocess
import sys

import pytest

from tests.project.runner import FAILED_CHECKS, ROOT

PROGRAM = """
import sys
from tests.project import runner
runner.CHECKS = (runner.Check("planted", (sys.executable, "-c", f"exit({sys.argv[1]})")),)
runner.main(["--collect-only", "-q", sys.argv[2]])
"""
"""Runs one check that exits with a given status, and then a pytest session that succeeds."""


@pytest.mark.parametrize("status", [0, 1], ids=["passed", "failed"])
def test_a_static_check_decides_a_run_whose_tests_pass(status: int) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, str(status), __file__],
        cwd=ROOT,
        env={**os.environ, FAILED_CHECKS: ""},
        capture_output=True,
        text=True,
    )
    assert done.returncode == status, done.stdout + done.stderr
    summary = done.stdout.splitlines()[-2:]
    assert any("planted" in line for line in summary) == bool(status)
