"""`python3 -m tests`: run the static checks, then the quick tests.

--all   run all tests
--fast  skip the static checks

Other arguments go to pytest; without any, the tests run in several processes. A path selects all
of its tests that are not marked `slow`, even those that need other programs.

A test is skipped if its program is missing. With RAFTCOORD_INSTALL_PROGRAMS=1 and as root, it
installs Debian's package instead.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent
FAILED_CHECKS = "RAFTCOORD_FAILED_CHECKS"
ALL = "quick or not quick"


@dataclass(frozen=True)
class Check:
    """Static check: a command that passes if it exits with status 0."""

    name: str
    command: tuple[str, ...]


CHECKS = (
    # mypy takes longest, so it starts first; the others share the second core.
    Check("mypy --strict", (sys.executable, "-m", "mypy", "--no-error-summary")),
    Check("ruff check", (sys.executable, "-m", "ruff", "check", "--output-format=concise")),
    Check("ruff format", (sys.executable, "-m", "ruff", "format", "--check")),
    Check(
        "import contract",
        (
            sys.executable,
            "-c",
            "from importlinter.cli import lint_imports_command; lint_imports_command()",
            "--no-logo",
        ),
    ),
)
COLLECTION = Check("test collection", (sys.executable, "-m", "pytest", "--collect-only", "-qq"))
"""Compiles the quick tests while mypy runs. Otherwise, a first run would do so afterwards."""


def main(argv: list[str]) -> int:
    """Run the checks, then replace this process with pytest."""
    # Without cached bytecode, each process that a test starts would compile its modules again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    checks = CHECKS if argv else (*CHECKS, COLLECTION)
    # The checks finish first: their CPU load would trigger election timeouts in real nodes.
    failed = [] if "--fast" in argv else run_checks(checks)
    # With exec, pytest's summary is the last output and its exit status is ours. tests/conftest.py
    # prints the failed checks above that summary and fails the run.
    environment = {**os.environ, FAILED_CHECKS: ", ".join(failed)}
    os.chdir(ROOT)
    os.execve(
        sys.executable, [sys.executable, "-m", "pytest", *pytest_arguments(argv)], environment
    )


def pytest_arguments(argv: list[str]) -> list[str]:
    """Return the caller's arguments for pytest, preceded by the defaults that they may override."""
    given = [argument for argument in argv if argument not in ("--fast", "--all")]
    cores = min(2, os.cpu_count() or 1)
    if "--all" in argv:
        selection, processes = ["-m", ALL], cores
    else:
        selection = ["-m", "not slow" if any(map(_is_test_path, given)) else "quick"]
        processes = 2 * cores + 1  # the tests of the clients mostly wait for timers
    # Use xdist even on one CPU: it continues after a hanging test's process is killed.
    return [
        *selection,
        *(given or ["-n", str(processes), "--dist", "worksteal", "--early-failures"]),
    ]


def _is_test_path(argument: str) -> bool:
    return (ROOT / argument).is_relative_to(ROOT / "tests")


def run_checks(checks: Sequence[Check]) -> list[str]:
    """Run the checks, print their results, and return the names of those that failed."""
    failed = []
    with ThreadPoolExecutor(max_workers=2) as workers:
        for check, (code, seconds, output) in zip(checks, workers.map(_run, checks), strict=True):
            print(f"{check.name:<16} {'ok' if code == 0 else 'FAILED':<7} {seconds:5.1f} s")
            if code != 0:
                failed.append(check.name)
                print(output.rstrip())
            sys.stdout.flush()
    return failed


def _run(check: Check) -> tuple[int, float, str]:
    begun = time.monotonic()
    done = subprocess.run(
        check.command,
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    return done.returncode, time.monotonic() - begun, done.stdout
