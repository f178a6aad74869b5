"""A Django shop, through a rolling upgrade of its nodes and workers from the latest release."""

from contextlib import ExitStack
from functools import partial
from pathlib import Path

from tests.contrib.faults.deploying import disturb
from tests.contrib.faults.upgrading import Nodes, UpgradingShop

RUNS = 400
"""The changes and the kills place 272 orders themselves, beside the backlog."""


def test_each_order_ends_correctly_in_every_mix_of_versions(tmp_path: Path) -> None:
    with ExitStack() as exits:
        shop = UpgradingShop(Nodes(tmp_path, exits), exits, runs=RUNS, backlog=20)
        changes = shop.changes()
        # This kill hits the old worker after the level has risen, and the other one before.
        changes.insert(-2, partial(shop.kill_worker, in_payment=False))
        disturb(shop, changes, total=RUNS // 2, kills=1)
        shop.advance(RUNS)
        shop.check()
    assert shop.counts["shipped"] == 280
    assert shop.counts["upgraded nodes"] == 3
    assert shop.counts["refunded charges"]
    assert shop.counts["calls that a kill interrupted"]
