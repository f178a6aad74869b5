"""`.ci/run` runs every step, then the tests, which report the steps that failed."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from tests.project.runner import FAILED_CHECKS, ROOT

PYTHON = f"""#!/bin/sh
echo "python $*, failed: ${FAILED_CHECKS}"
case "$*" in *mutate*) exit 3 ;; "-m tests --fast") exit 1 ;; esac
"""
NO_PACKAGE = "#!/bin/sh\necho there is no such package >&2; exit 1\n"


def test_a_failed_step_is_reported_by_the_test_run(tmp_path: Path) -> None:
    for name, text in (("python", PYTHON), ("micromamba", NO_PACKAGE)):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    path = f"{tmp_path}:{os.environ['PATH']}"
    done = subprocess.run(
        ["bash", ROOT / ".ci" / "run", "--fast"],
        env={**os.environ, "PYTHON": "python", "PATH": path, FAILED_CHECKS: ""},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=100,
    )
    assert (done.returncode, done.stderr) == (1, "")
    *steps, last = [line for line in done.stdout.splitlines() if line.startswith("python ")]
    assert [line.split()[2:4] for line in steps] == [
        ["chaos", "simulate"],
        ["chaos", "mutate"],
        ["chaos", "run"],
        ["chaos", "run"],
        ["bench", "--smoke,"],
        ["tests.project.lowest_versions,", "failed:"],
    ]
    assert last == "python -m tests --fast, failed: chaos mutate (exit status 3)"
    assert done.stdout.splitlines()[-1] == last
    assert "SKIPPED tests on the newest Python: conda-forge has neither" in done.stdout
    assert "there is no such package" in done.stdout
