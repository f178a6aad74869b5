"""When failed calls of the client count as one outage."""

import pytest

from chaos.checkers.client_calls import FailureStreaks


@pytest.mark.parametrize(
    ("served", "last_fault", "since"),
    [(None, 0, 1), (None, 19, 1), ("read", 0, 1), ("read", 19, 20), ("write", 0, 20)],
)
def test_streak_ends_by_its_own_success_or_by_a_fault_after_another(served, last_fault, since):
    streaks = FailureStreaks()
    streaks.failed("write", 1, last_fault=0)
    if served:
        streaks.served(served, 10)
    assert streaks.failed("write", 20, last_fault) == since
    assert streaks.failed("write", 30, last_fault=29) == since
