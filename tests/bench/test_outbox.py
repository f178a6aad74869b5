"""The benchmark of a backlog and an outage runs, and notices an order that is not paid."""

import pytest

from bench.folders import DATA, data_folder
from bench.outbox.__main__ import Watch
from bench.outbox.site import site_in
from bench.workers import postgres
from cluster.harness.waiting import wait_for
from tests import debian


@pytest.mark.slow
def test_orders_outlast_an_outage_and_a_missing_one_is_reported() -> None:
    debian.program(postgres.programs, "PostgreSQL", "postgresql")
    with data_folder(DATA, anywhere=True) as folder, site_in(folder) as site:
        watch = Watch("outage", site, limit=60)
        site.provider.fail()
        site.add_orders(20)
        wait_for(lambda: len(site.provider.orders("failed")) == 20, "a failure of each order")
        site.provider.recover()
        watch.drain()
        watch.conclude(may_time_out=False)
        assert watch.broken == []

        site.orders += 1
        site.provider.refund(1)
        watch.conclude(may_time_out=False)
        assert watch.broken == [
            "1 orders were neither paid nor cancelled",
            "1 orders were cancelled by their timeout",
        ]
