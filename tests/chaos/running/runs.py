"""Running `chaos run` as a user does."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Iterator
from pathlib import Path

from raftcoord.local.commands.up import PROGRAM
from tests.cluster.harness import Screen

CONSENT = "--yes-break-this-cluster"
SMALL = ("--workloads", "locks", "--clients", "1", "--rate", "50", "--seed", "5")


def schedule(
    folder: Path, *faults: str, before: float = 0.1, lasts: float = 0.1
) -> tuple[str, str]:
    """Write a schedule and return the option that selects it. "+NAME" overlaps its predecessor."""
    steps = [
        {"fault": name.lstrip("+"), "before": before, "lasts": lasts, "overlaps": name[0] == "+"}
        for name in faults
    ]
    file = folder / "schedule"
    file.write_text("\n".join(map(json.dumps, steps)))
    return "--schedule", str(file)


@contextlib.contextmanager
def started(folder: Path, *options: str, program: str = "") -> Iterator[Screen]:
    """Start a run with its data in `folder`/run, and kill it on exit.

    Args:
        program: the command that runs a node, if not raftcoord itself.
    """
    words = ("chaos", "run", *SMALL, "--data", str(folder / "run"), *options)
    screen = Screen(*words, environment={**os.environ, PROGRAM: program})
    try:
        yield screen
    finally:
        screen.process.kill()
        screen.end()


def run(folder: Path, status: int, *options: str, program: str = "") -> str:
    """Run to the end, check the exit status and return the output."""
    with started(folder, *options, program=program) as screen:
        assert screen.end(180) == status, screen.text
    return screen.text
