"""Two relays try to begin the run of one row, because the first one's claim has ended."""

from unittest.mock import Mock

import pytest

from raftcoord.client import Client, Unavailable
from raftcoord.client.options import RETRY_TIMEOUT
from raftcoord.contrib.sql import delivery, recovery
from raftcoord.errors import Forbidden
from raftcoord.local.data.layout import free_port
from tests.contrib.sql.backlogs import backlog
from tests.contrib.sql.databases import DAY, on

__all__ = ["backlog"]


class Died(Exception):
    """The end of the rival's process."""


def fail_after_rival(backlog, rival_client):
    """Let a first attempt fail, after a rival has tried the row and died before settling it."""

    def attempt(_client, attempts, **_options):
        patch.undo()
        backlog.update("due = at")
        rival = recovery.Recovery(rival_client, backlog.database.connect())
        patch.setattr(rival._records, "settle", Mock(side_effect=Died))
        with pytest.raises(Died):
            rival.deliver(0)
        attempts[0].error = Unavailable("no node answers")

    backlog.add_runs([1])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(delivery, "begin_together", attempt)
        with pytest.raises(Unavailable):
            backlog.recover(wait=0)


def test_the_mark_stays_if_the_rival_may_have_begun_the_run(raftcoord_cluster, backlog):
    fail_after_rival(backlog, backlog.client)
    backlog.work()
    raftcoord_cluster.advance(DAY)
    backlog.age_first_attempts(DAY)
    assert backlog.outcomes() == ["rejected"]
    backlog.work()
    assert backlog.seen == [1]


def test_an_outage_leaves_no_row_in_doubt(backlog):
    with Client(f"127.0.0.1:{free_port(1)}", retry_timeout=0.1) as cut_off:
        fail_after_rival(backlog, cut_off)
    assert (backlog.marked(), backlog.outcomes()) == (0, ["sent"])


@on("sqlite")
def test_a_claim_outlasts_the_retries_of_a_default_client(backlog):
    backlog.add_runs([1])
    records = recovery.Recovery(backlog.client, backlog.db)._records
    before = records.start_delivery().moment.time
    records.claim(0, before, 1)
    ((due,),) = backlog.rows("due")
    assert due > before + RETRY_TIMEOUT + 1


@on("sqlite")
def test_a_mark_ahead_of_the_clock_counts_as_an_earlier_attempt(backlog):
    backlog.add_runs([1])
    backlog.update(f"began = at + {DAY}")
    ((key,),) = backlog.rows("id")
    assert recovery.Recovery(backlog.client, backlog.db)._records.mark_begun(key).age > 0


@on("sqlite")
def test_a_client_that_may_not_read_begins_a_row_in_doubt(backlog, monkeypatch):
    backlog.add_runs([1])
    backlog.update("began = at - 10")
    monkeypatch.setattr(delivery._Batch, "_with_key", Mock(side_effect=Forbidden("no rule")))
    assert backlog.outcomes() == ["sent"]
