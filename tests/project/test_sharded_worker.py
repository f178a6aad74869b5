"""The sharded worker of docs/examples passes `local chaos` only with its fence."""

import os
import shlex
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cluster.forking.supervisor import forking_prefix
from tests.cluster.harness import Screen
from tests.project.reader import DOCS

pytestmark = pytest.mark.slow

SOURCE = (DOCS / "examples/sharded_worker.py").read_text()
SHORT_RUN = ("--seed=1", "--seconds=20", "--faults=freeze-holder", "--copies=2")


def start_chaos(stack: ExitStack, source: str, folder: Path) -> Screen:
    """Start a run whose worker has its database in a new folder."""
    folder.mkdir()
    program = folder / "sharded_worker.py"
    program.write_text(source.replace('"shards.db"', repr(str(folder / "shards.db"))))
    python = [sys.executable, str(program)]
    words = ["local", "chaos", *SHORT_RUN, "--check", shlex.join([*python, "check"])]
    environment = {**os.environ, "PYTHONPATH": str(DOCS.parent)}
    screen = Screen(
        *forking_prefix(), "raftcoord", *words, "--", *python, "work", environment=environment
    )
    stack.callback(screen.end)
    stack.callback(screen.process.terminate)
    return screen


def test_worker_passes_only_with_its_fence(tmp_path: Path) -> None:
    without_fence = SOURCE.replace("sql.fence(db, shard)", "pass")
    with ExitStack() as stack:
        fenced = start_chaos(stack, SOURCE, tmp_path / "fenced")
        unfenced = start_chaos(stack, without_fence, tmp_path / "unfenced")
        assert fenced.end(240) == 0, fenced.text
        assert "holders overtaken while frozen" in fenced.text
        assert unfenced.end(240) == 1, unfenced.text
        assert "committed twice" in unfenced.text
        print(fenced.text, unfenced.text, sep="\n")
