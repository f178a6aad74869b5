"""Tests of the measured recovery from faults, and of its time limit."""

from __future__ import annotations

import pytest

from chaos.checkers import check_history, windows
from chaos.history import SECOND, History, Operation
from tests.chaos.checkers.histories import NODES, acquire, fault, history, read, violations


def writes(*ends: float) -> list[Operation]:
    """Build independent writes of 50 ms that end at these times."""
    return [
        acquire(end - 0.05, end, f"w{number}", number, lock=f"W{number}")
        for number, end in enumerate(ends, 1)
    ]


def measured(checked: History) -> list[tuple[object, ...]]:
    """Return the kind, end, time to the next write and longest gap of each window."""
    return [
        (it.kind, it.end / SECOND, it.seconds and round(it.seconds, 6), round(it.gap, 6))
        for it in windows(checked)
    ]


def test_window_measures_the_next_write_and_the_longest_gap() -> None:
    checked = history(
        *writes(9.9, 10.02, 10.5, 14, 18.5, 19, 30),
        acquire(10.1, 10.2, "r", slug="no-leader", status=503, lock="R"),
        acquire(10.1, None, "u", lock="U"),
        read(10.1, 10.3, lock="M"),
        faults=[
            fault(10, "begin", "pause", "n1"),
            fault(13, "end", "pause", "n1"),
            fault(18, "begin", "pause", number=2),
            fault(25, "end", "pause", number=2),
        ],
    )
    # The write ending at 10.02 began before the fault, so the one at 10.5 counts.
    assert measured(checked) == [("pause", 13, 0.5, 4.0), ("pause", 25, 0.5, 11.0)]


def test_gap_ends_with_the_next_fault_or_the_last_write() -> None:
    checked = history(
        *writes(10.5, 12.9, 17),
        read(30, 31, lock="M"),
        faults=[
            fault(10, "begin", "slow-sync", "n1"),
            fault(12, "end", "slow-sync", "n1"),
            fault(13, "begin", "power-cut", "n1", number=2),
            fault(18, "end", "power-cut", "n1", number=2),
        ],
    )
    assert [round(window.gap, 6) for window in windows(checked)] == [2.4, 4.0]


def test_kills_and_unfinished_faults_are_measured() -> None:
    checked = history(
        *writes(9, 12),
        faults=[
            fault(10, "kill", "all", *NODES),
            fault(13, "recovered", "all", *NODES),
            fault(14, "kill", "leader", "n2", number=2),
        ],
    )
    assert measured(checked) == [("kill-all", 13, 2.0, 2.0), ("kill-leader", 14, None, 0.0)]
    assert [window.ended for window in windows(checked)] == [True, False]
    assert [recovery.seconds for recovery in check_history(checked).recoveries] == [2.0, None]


@pytest.mark.parametrize(
    ("nodes", "next_write", "patience", "in_time"),
    [
        (("n1",), 14, 5, True),
        (("n1",), 16, 5, False),
        (("n1", "n2"), 24, 5, True),
        (("n1", "n2"), 26, 5, False),
        ((), 24, 5, True),
        (("n1",), 0, 100, True),  # the history ends before the limit
    ],
)
def test_limit_runs_from_the_start_of_a_minority_fault_and_the_end_of_others(
    nodes: tuple[str, ...], next_write: float, patience: float, in_time: bool
) -> None:
    faults = [fault(10, "begin", "pause", *nodes), fault(20, "end", "pause", *nodes)]
    last = acquire(90, 91, "x", slug="no-leader", status=503, lock="X")
    checked = history(*writes(9, next_write), last, faults=faults, patience=patience)
    assert [found.rule for found in violations(checked)] == ([] if in_time else ["no recovery"])
