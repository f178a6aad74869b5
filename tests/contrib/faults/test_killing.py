"""Transfers while clients, databases and nodes are killed or frozen: no money is lost."""

from pathlib import Path

import pytest

from tests.contrib.faults import killing


# The east database is always PostgreSQL, and the other two tests have MariaDB in the west.
@pytest.mark.parametrize(
    "kind",
    [
        pytest.param(kind, marks=() if kind == "mysql" else pytest.mark.before_release)
        for kind in killing.KINDS
    ],
)
def test_no_money_is_lost_under_faults(kind: str, tmp_path: Path) -> None:
    counts = killing.run(tmp_path, kind, transfers=100, faults=len(killing.FAULTS), seed=7)
    assert all(counts["faults that met a prepared part"][str(each)] for each in killing.FAULTS)
    outcomes = counts["outcomes of recovery"]
    assert outcomes["committed"] + outcomes["rolled back"] > 0


def test_no_caller_is_misinformed_under_faults_and_cancellations(tmp_path: Path) -> None:
    faults = len(killing.FAULTS)
    counts = killing.run(
        tmp_path, "mariadb", transfers=200, faults=faults, seed=7, program="asyncio"
    )
    assert all(counts["faults that met a prepared part"][str(each)] for each in killing.FAULTS)
    for style in "once", "repeatedly":
        assert counts["cancellations"][f"{style} before-block"]
        assert counts["cancellations"][f"{style} after-block (commit)"]


def test_each_repeated_transfer_is_booked_once(tmp_path: Path) -> None:
    faults = len(killing.FAULTS)
    counts = killing.run(tmp_path, "mariadb", transfers=200, faults=faults, seed=7, program="keys")
    assert all(counts["faults that met a prepared part"][str(each)] for each in killing.FAULTS)
    assert all(counts["transfers"][word] for word in ("repeated", "again", "interrupted"))
