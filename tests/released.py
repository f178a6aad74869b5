"""The released builds with which this one shares clusters and data during an upgrade."""

import json
import os
import shutil
import subprocess
import sys
import tarfile
from functools import cache
from io import BytesIO
from pathlib import Path
from typing import Any, NamedTuple

import pytest

ROOT = Path(__file__).parents[1]


class Release(NamedTuple):
    """A released commit, and the highest feature level that it supports."""

    commit: str
    level: int


RELEASES = (
    Release("1687404", 1),
    Release("44adf4c", 3),
    Release("8c0635a", 4),
    Release("70c1061", 5),
    Release("ed51046b", 5),
    Release("b7cc966e", 6),
)
FIRST, V0_1_0B, V0_2_0, V0_3_0, V0_4_0, V0_5_0 = RELEASES
LATEST = RELEASES[-1]
each_release = pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.commit)

RENAMED_BOUNDS = {
    "KEYS": "IDEMPOTENCY_KEYS",
    "KEYS_BYTES": "IDEMPOTENCY_BYTES",
    "KEY_ANSWER_BYTES": "IDEMPOTENCY_REPLY_BYTES",
    "KEY_MEMORY": "IDEMPOTENCY_RETENTION",
}
"""Name of a bound before 0.3.0 → its name since then."""


@cache
def released_build(release: Release) -> Path:
    """Return a folder with the packages of a released build; skip the test outside a clone."""
    commit = release.commit
    folder = ROOT / ".pytest_cache" / "released" / commit
    if not folder.exists():
        if not (ROOT / ".git").exists():
            pytest.skip("needs a clone")
        command = ["git", "archive", commit, "raftcoord"]
        archived = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
        if archived.returncode:
            pytest.skip(f"commit {commit} is not here: {archived.stderr.decode().strip()}")
        # Complete under its name, or not there: several workers may come here at once.
        aside = folder.with_name(f"{commit}.{os.getpid()}")
        with tarfile.open(fileobj=BytesIO(archived.stdout)) as archive:
            archive.extractall(aside, filter="data")
        try:
            aside.rename(folder)
        except OSError:  # another worker was faster
            if not folder.exists():
                raise
            shutil.rmtree(aside)
    return folder


def output_of(build: Path, *arguments: str | Path) -> Any:
    """Run Python with the packages in a folder, and return its JSON output."""
    environment = {**os.environ, "PYTHONPATH": str(build)}
    command = [sys.executable, "-P", *arguments]
    return json.loads(subprocess.check_output(command, env=environment, timeout=120))
