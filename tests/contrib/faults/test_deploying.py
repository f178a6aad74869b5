"""A Django shop, through lost payment responses, kills, a deployment and a database's restart."""

from pathlib import Path

from tests.contrib.faults import deploying


def test_each_order_is_shipped_and_charged_or_cancelled_and_not_charged(tmp_path: Path) -> None:
    counts = deploying.run(tmp_path, runs=200, deployments=1, kills=2, backlog=30)
    assert counts["shipped"] == 140
    assert 0 < counts["invoices of the added hook"] < 140
    assert counts["refunded charges"]
    assert counts["second undos"]
    assert counts["stops that met a call"]
    assert counts["calls that a kill interrupted"]
    assert counts["calls that the restart failed"]
