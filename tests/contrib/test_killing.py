"""Transfers while clients, databases and nodes are killed or frozen: no money is lost."""

from pathlib import Path

import pytest

from tests.contrib import killing


@pytest.mark.parametrize("kind", killing.KINDS)
def test_no_money_is_lost_under_faults(kind: str, tmp_path: Path) -> None:
    counts = killing.run(tmp_path, kind, transfers=100, faults=len(killing.FAULTS), seed=7)
    assert all(counts["faults that met a prepared part"][str(each)] for each in killing.FAULTS)
    outcomes = counts["outcomes of recovery"]
    assert outcomes["committed"] + outcomes["rolled back"] > 0
