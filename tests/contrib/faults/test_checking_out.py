"""The example shop's checkout, with webhooks and cancels, through one fault of each kind."""

from pathlib import Path

from tests.contrib.faults import checking_out


def test_each_order_is_shipped_and_paid_or_cancelled_and_not_paid(tmp_path: Path) -> None:
    counts = checking_out.run(tmp_path, runs=80, deployments=1, kills=1, backlog=30, seed=1)
    for event in "shipped", "cancelled: cancelled", "cancelled: timeout", "refunds":
        assert counts[event], counts
