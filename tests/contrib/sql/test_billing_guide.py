"""The poller of docs/guides/pollers.md bills each tenant once a month, and can retry a bill."""

import re
import sys
from datetime import datetime
from types import SimpleNamespace
from unittest.mock import Mock

from raftcoord import StepRefused
from raftcoord.contrib import sql
from raftcoord.testing.plugin import raftcoord_work
from tests.contrib.sql.databases import on
from tests.project.reader import DOCS, examples

__all__ = ["raftcoord_work"]
BILLING = examples("docs/guides/pollers.md")[1]
(RETRY,) = re.findall(r"`(update bills .*?)`", (DOCS / "guides/pollers.md").read_text())


@on("postgres")
def test_each_bill_is_charged_once(database, raftcoord_work, raftcoord_cluster, monkeypatch):
    accounts = sql.Database(database.connect)
    failures = {"1/2030-01/1": [TimeoutError()], "2/2030-01/1": [StepRefused("declined")]}
    charges = []

    def charge(message):
        if errors := failures.get(message.meta["key"]):
            raise errors.pop()
        charges.append(message.meta["key"])

    def work_in(month):
        guide["datetime"] = Mock(now=lambda zone: datetime(2030, month, 1, tzinfo=zone))
        for _ in range(3):
            raftcoord_work(guide["monthly"], guide["bill"])
        raftcoord_cluster.advance(3 * 86_400)  # as long as a direct debit takes
        raftcoord_work(guide["bill"])
        with database.connect() as db:
            for key in charges:
                sql.signal(db, guide["bill"], key, "paid", f"payment {key}")
        raftcoord_work(guide["bill"])

    charging = SimpleNamespace(
        accounts=accounts, charge=charge, refund=lambda message: None, give_back=Mock()
    )
    monkeypatch.setitem(sys.modules, "charging", charging)
    monkeypatch.setitem(sys.modules, "payments", Mock())
    exec(BILLING, guide := {})
    database.do("create table tenants as select generate_series(1, 2) as id", guide["TABLE"])
    work_in(1)
    assert database.do("select state from bills order by tenant") == [("paid",), ("failed",)]

    database.do(RETRY)
    work_in(2)
    assert sorted(charges) == ["1/2030-01/1", "1/2030-02/1", "2/2030-01/2", "2/2030-02/1"]
    assert database.do("select state from bills") == [("paid",)] * 4
