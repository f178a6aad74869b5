"""Tests of recovery windows and of lease bounds under clock faults."""

from __future__ import annotations

import gc
import weakref

import pytest

from chaos import checkers
from chaos.checkers.common.cache import per_history
from chaos.checkers.common.clocks import CLOCKS_HONEST, Clocks, clocks_of
from chaos.checkers.recovery import TIMEOUT_KEY, Window, windows
from chaos.history import SECOND, Fault, History, Operation
from tests.chaos.checkers.histories import NODES, acquire, check, history, read


def fault(at: float, what: str, name: str, *nodes: str, number: int = 1) -> Fault:
    return Fault(int(at * SECOND), what, number, nodes, name)


def writes(*ends: float) -> list[Operation]:
    """Build independent writes of 50 ms that end at these times."""
    return [
        acquire(end - 0.05, end, f"w{number}", number, lock=f"W{number}")
        for number, end in enumerate(ends, 1)
    ]


def seen(found: list[Window]) -> list[tuple[str, float, float, float | None, float]]:
    return [
        (
            window.kind,
            window.begin / SECOND,
            window.end / SECOND,
            None if window.seconds is None else round(window.seconds, 6),
            round(window.gap, 6),
        )
        for window in found
    ]


def test_a_window_is_the_time_to_the_next_accepted_write_and_the_longest_without_one() -> None:
    scenario = history(
        *writes(9.9, 10.02, 10.5, 14, 18.5, 19, 30),
        acquire(10.1, 10.2, "r", slug="no-leader", status=503, lock="R"),
        acquire(10.1, None, "u", lock="U"),
        read(10.1, 10.3, lock="M"),
        faults=[
            fault(10, "begin", "pause-leader", "n1"),
            fault(13, "end", "pause-leader", "n1"),
            fault(18, "begin", "cut-link", number=2),
            fault(25, "end", "cut-link", number=2),
        ],
    )
    assert seen(windows(scenario)) == [
        # The write ending at 10.02 began before the fault, so the one at 10.5 counts.
        ("pause-leader", 10, 13, 0.5, 4.0),
        ("cut-link", 18, 25, 0.5, 11.0),
    ]
    assert [window.nodes for window in windows(scenario)] == [("n1",), ()]


def test_gap_after_the_next_fault_belongs_to_that_fault() -> None:
    scenario = history(
        *writes(10.5, 12.9, 17),
        faults=[
            fault(10, "begin", "slow-sync", "n1"),
            fault(12, "end", "slow-sync", "n1"),
            fault(13, "begin", "power-cut-all", *NODES, number=2),
            fault(16, "end", "power-cut-all", *NODES, number=2),
        ],
    )
    assert [(window.kind, round(window.gap, 6)) for window in windows(scenario)] == [
        ("slow-sync", 2.4),
        ("power-cut-all", 4.0),
    ]


def test_gap_after_the_workload_is_ignored() -> None:
    scenario = history(
        *writes(10.2, 11, 12.1),
        read(18, 18.5, lock="M"),
        faults=[
            fault(10, "begin", "slow-sync", "n1"),
            fault(11.5, "end", "slow-sync", "n1"),
        ],
    )
    (window,) = windows(scenario)
    assert round(window.gap, 6) == 1.1


def test_kills_and_faults_without_an_end_have_windows_too() -> None:
    scenario = history(
        *writes(9, 12),
        faults=[
            fault(10, "kill", "all", *NODES),
            fault(11, "start", "", *NODES),
            fault(13, "recovered", "all", *NODES),
            fault(14, "begin", "disk-full", "n2", number=2),
        ],
    )
    found = windows(scenario)
    assert seen(found) == [
        ("kill-all", 10, 13, 2.0, 2.0),
        ("disk-full", 14, 14, None, 0.0),
    ]
    assert [window.ended for window in found] == [True, False]


def test_faults_of_one_kind_at_different_times_have_their_own_ends() -> None:
    lines = [
        fault(at, what, "pause", "n1", number=number)
        for number, at, what in ((1, 1, "begin"), (1, 2, "end"), (2, 5, "begin"), (2, 9, "end"))
    ]
    scenario = history(*writes(1, 10), faults=lines)
    assert [(begin, end) for _, begin, end, _, _ in seen(windows(scenario))] == [(1, 2), (5, 9)]


def recovered(
    *ends: float, nodes: tuple[str, ...], end: float | None = 20, timeout: float = 5
) -> set[str]:
    faults = [fault(10, "begin", "pause", *nodes)]
    faults += [] if end is None else [fault(end, "end", "pause", *nodes)]
    tried = acquire(90, 91, "x", slug="no-leader", status=503, lock="X")
    scenario = history(*writes(*ends), tried, faults=faults)
    checked = checkers.check_history(
        History(scenario.operations, scenario.faults, NODES, {TIMEOUT_KEY: timeout})
    )
    return {violation.rule for violation in checked.violations["recovery"]}


def test_minority_fault_times_out_from_its_start() -> None:
    assert recovered(9, 14, nodes=("n1",)) == set()
    assert recovered(9, 16, nodes=("n1",)) == {"no recovery"}
    assert recovered(9, nodes=("n1",), end=None) == {"no recovery"}


def test_majority_fault_times_out_from_its_end() -> None:
    assert recovered(9, 24, nodes=("n1", "n2")) == set()
    assert recovered(9, 26, nodes=("n1", "n2")) == {"no recovery"}
    assert recovered(9, 24, nodes=()) == set()
    assert recovered(9, nodes=NODES, end=None) == set()


def test_timeout_beyond_the_history_is_not_checked() -> None:
    assert recovered(9, nodes=("n1",), timeout=100) == set()


def test_a_lease_may_end_early_by_what_clocks_may_gain() -> None:
    true = Clocks()
    assert true.earliest_expiry(0, 10.0) == int(9.9 * SECOND) - SECOND // 50
    leapt = Clocks((5 * SECOND, 50 * SECOND))
    assert leapt.earliest_expiry(0, 10.0) == true.earliest_expiry(0, 10.0) - SECOND // 2
    assert Clocks(honest=False).earliest_expiry(7, 10.0) == 7


@pytest.mark.parametrize(
    ("name", "excused"),
    [("clock-step", True), ("leap", True), ("clock-fast", False), ("pause-leader", False)],
)
def test_a_leap_of_a_clock_excuses_half_a_second(name: str, excused: bool) -> None:
    operations = [acquire(0, 0.1, "a", 1, ttl=2), check(1.6, 1.7, 1, False)]
    scenario = history(*operations, faults=[fault(1, "begin", name, "n1")])
    assert checkers.check_history(scenario).good == excused
    assert not checkers.check_history(history(*operations)).good


def test_unbounded_clock_error_excuses_early_expiry() -> None:
    operations = (acquire(0, 0.1, "a", 1, ttl=20), check(1.6, 1.7, 1, False))
    assert checkers.check_history(History(operations, (), NODES, {CLOCKS_HONEST: False})).good
    assert not checkers.check_history(History(operations, (), NODES, {CLOCKS_HONEST: True})).good
    assert clocks_of(History(operations)).earliest_expiry(0, 1.0) > 0


def test_cached_value_lives_as_long_as_the_history() -> None:
    calls: list[int] = []

    @per_history
    def compute(checked: History) -> list[int]:
        calls.append(len(checked.operations))
        return [len(calls)]

    first, second = history(*writes(1)), history(*writes(1, 2))
    assert compute(first) is compute(first)
    assert compute(second) == [2]
    assert compute(first) == [3]
    assert calls == [1, 2, 1]
    gone = weakref.ref(first)
    del first
    gc.collect()
    assert gone() is None
