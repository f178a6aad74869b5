"""The row limits the retries of a step, and shows the error of an undo."""

from unittest.mock import Mock

import pytest

from raftcoord.client import Saga
from raftcoord.contrib import sql
from tests.contrib.sql.databases import DAY, on
from tests.contrib.sql.runs.relayed import HOUR, shop

__all__ = ["shop"]


def begin_failing(shop, refund, timeout=None):
    """Let the first step of a run with a long wait fail once. Return that step's mock."""
    charge = Mock(side_effect=TimeoutError("no response"))
    shop.saga = Saga("checkout", db=sql.Database(shop.database.connect), timeout=timeout)
    shop.saga.step(lambda message: charge(), name="charge").undo(lambda message: refund())
    shop.saga.wait_for("paid", timeout=5 * DAY)
    shop.place("1")
    shop.advance()
    return charge


@on("sqlite")
@pytest.mark.parametrize(
    ("clock", "hours", "timeout", "reason"),
    [
        ("cluster", 22, None, None),
        ("cluster", 24, None, "timeout"),
        ("database", 24, None, "timeout"),
        ("cluster", 24, 6 * DAY, None),
    ],
)
def test_long_wait_does_not_extend_the_default_retries_of_a_step(
    shop, raftcoord_cluster, clock, hours, timeout, reason, caplog
):
    refund = Mock()
    charge = begin_failing(shop, refund, timeout)
    if clock == "database":
        shop.database.do(f"update {shop.runs} set deadline = deadline - {hours * HOUR}")
    raftcoord_cluster.advance(hours * HOUR if clock == "cluster" else HOUR)
    shop.work()
    assert sql.status(shop.db, shop.saga, "1").reason == reason
    assert (charge.call_count, refund.call_count) == ((1, 1) if reason else (2, 0))
    assert ("step charge of steps/checkout/1 has timed out" in caplog.text) == bool(reason)


@on("postgres", "sqlite")
def test_status_shows_the_error_of_an_undo_until_it_succeeds(shop, raftcoord_cluster):
    begin_failing(shop, Mock(side_effect=[OSError("no refunds"), None]))
    shop.cancel("1")
    shop.advance()
    found = sql.status(shop.db, shop.saga, "1")
    assert (found.state, found.reason) == ("undoing", "cancelled")
    assert found.error == "the undo of step charge: OSError: no refunds"
    raftcoord_cluster.advance(HOUR)
    shop.work()
    found = sql.status(shop.db, shop.saga, "1")
    assert (found.state, found.error) == ("aborted", "TimeoutError: no response")
