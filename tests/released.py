"""The released builds with which this one shares clusters and data during an upgrade."""

import os
import shutil
import subprocess
import tarfile
from functools import cache
from io import BytesIO
from pathlib import Path
from typing import NamedTuple

import pytest

ROOT = Path(__file__).parents[1]


class Release(NamedTuple):
    """A released commit, and the highest feature level that it supports."""

    commit: str
    level: int


FIRST, LATEST = RELEASES = (Release("1687404", 1), Release("44adf4c", 3))
each_release = pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.commit)


@cache
def released_build(release: Release) -> Path:
    """Return a folder with the packages of a released build; skip the test outside a clone."""
    commit = release.commit
    folder = ROOT / ".pytest_cache" / "released" / commit
    if not folder.exists():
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
