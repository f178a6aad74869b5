"""The released builds. This one opens the data of each, and runs beside the latest."""

import json
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Collection, Iterator
from contextlib import contextmanager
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
    Release("343a2add", 7),
    Release("6dc9cf54", 8),
    Release("4cf477b2", 9),
)
FIRST, V0_1_0B, V0_2_0, V0_3_0, V0_4_0, V0_5_0, V0_6_0, V0_7_0, V0_8_0 = RELEASES
LATEST = RELEASES[-1]

RENAMED_BOUNDS = {
    "KEYS": "IDEMPOTENCY_KEYS",
    "KEYS_BYTES": "IDEMPOTENCY_BYTES",
    "KEY_ANSWER_BYTES": "IDEMPOTENCY_REPLY_BYTES",
    "KEY_MEMORY": "IDEMPOTENCY_RETENTION",
}
"""Name of a bound before 0.3.0 → its name since then."""


def each_of(*releases: Release, deferred: Collection[Release] = ()) -> pytest.MarkDecorator:
    """Run a test with each of these releases.

    Args:
        deferred: the releases that `.ci/run` leaves to `.ci/long`.
    """
    cases = [
        pytest.param(
            one, id=one.commit, marks=pytest.mark.before_release if one in deferred else ()
        )
        for one in releases
    ]
    return pytest.mark.parametrize("release", cases)


def each_release_since(oldest: Release, *, defer_middle: bool = False) -> pytest.MarkDecorator:
    """Run a test with each release from `oldest` on.

    Args:
        defer_middle: leave all but the oldest and the latest to `.ci/long`. Never use it in the
            only test that reads a format of the releases.
    """
    releases = RELEASES[RELEASES.index(oldest) :]
    return each_of(*releases, deferred=releases[1:-1] if defer_middle else ())


each_release = each_release_since(FIRST)
latest_release = each_of(LATEST)


def released_build(release: Release) -> Path:
    """Return a folder with the packages of a released build; skip the test outside a clone."""
    return _extract(release.commit, "released", "raftcoord")


def released_manual(release: Release) -> Path:
    """Return a folder with a release's README, docs and tests; skip the test outside a clone."""
    return _extract(release.commit, "manuals", "README.md", "docs", "tests")


@cache
def _extract(commit: str, cache_name: str, *paths: str) -> Path:
    folder = ROOT / ".pytest_cache" / cache_name / commit
    if not folder.exists():
        if not (ROOT / ".git").exists():
            pytest.skip("needs a clone")
        command = ["git", "archive", commit, *paths]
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


_NODE = """
import sys
from raftcoord import __version__
from raftcoord.testing import MemoryCluster
with MemoryCluster() as cluster:
    print(cluster.address, __version__, flush=True)
    sys.stdin.read()
"""


@contextmanager
def released_node(release: Release) -> Iterator[list[str]]:
    """Run a node of a release, and provide its address and its version."""
    build = released_build(release)
    with subprocess.Popen(
        [sys.executable, "-c", _NODE],
        cwd=build,
        env=os.environ | {"PYTHONPATH": str(build)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        yield process.stdout.readline().split()


def output_of(build: Path, *arguments: str | Path) -> Any:
    """Run Python with the packages in a folder, and return its JSON output."""
    environment = {**os.environ, "PYTHONPATH": str(build)}
    command = [sys.executable, "-P", *arguments]
    return json.loads(subprocess.check_output(command, env=environment, timeout=120))
