"""Each operation does to each row what the model says, and the model keeps the promises."""

import sqlite3
from contextlib import closing

import pytest

from raftcoord.client.sagas.rows import Wait
from raftcoord.contrib import sql
from raftcoord.errors import TransactionDecided
from raftcoord.shared.coroutines import complete
from tests.contrib.sql.runs.model import SIGNALS, Model, transitions
from tests.contrib.sql.runs.parties import KEY, RUN, TIMEOUT, Party, checkout


@pytest.fixture
def connection():
    with closing(sqlite3.connect(":memory:")) as made:
        yield made


@pytest.fixture
def party(connection):
    made = Party(connection)
    made.do("begin")
    return made


@pytest.mark.parametrize("is_optional", [False, True])
def test_each_operation_in_each_state(connection, is_optional):
    party = Party(connection, is_optional=is_optional)
    assert (party.do("begin"), party.take_outbox()) == ("ok", ["run"])
    rows = {Model(is_optional): party.row()}
    for run, operation in transitions(Model(is_optional)):
        party.restore(rows[run])
        following, answer = run.after(operation)
        found = party.do(operation), party.status(), party.take_outbox()
        assert found == (answer, following.status, run.wakes(operation)), (run, operation)
        rows.setdefault(following, party.row())
        if following == run:
            assert party.row() == rows[run], (run, operation)
    assert len({run.state for run in rows}) == 7


@pytest.mark.parametrize("is_optional", [False, True])
def test_the_model_keeps_the_promises(is_optional):
    for run, operation in transitions(Model(is_optional)):
        following, answer = run.after(operation)
        if operation == "cancel" and answer == "ok":
            assert following.reason is not None
        if operation in SIGNALS and answer == "ok":
            assert following.value == SIGNALS[operation]
        if run.reason is not None:  # no commit, no further step, and no signal that an undo misses
            assert following.decision != "commit"
            assert (following.reached, following.value) == (run.reached, run.value)
            assert following.reason == run.reason
        assert run.value in (None, following.value)
        assert following.reached >= run.reached


def test_a_wait_counts_from_its_first_call_by_the_databases_clock(party):
    def enter():
        return complete(party.rows.enter(RUN, "paid", place=1, wait=Wait(TIMEOUT, optional=False)))

    party.execute(f"update raftcoord_runs set began = began - {2 * TIMEOUT}")
    assert enter().waits_for == pytest.approx(TIMEOUT)
    party.execute("update raftcoord_runs set deadline = deadline - 400")
    assert 0 < enter().waits_for <= TIMEOUT - 400 + 0.001
    assert sql.status(party.connection, checkout(), KEY).deadline == party.row().deadline
    party.execute(f"update raftcoord_runs set deadline = deadline - {TIMEOUT}")
    assert enter().reason == "timeout"


def test_a_second_wait_has_its_own_deadline_and_signal(party):
    party.do("enter paid")
    party.do("signal")
    state = complete(party.rows.enter(RUN, "packed", place=2, wait=Wait(5, optional=False)))
    assert state.waits_for == pytest.approx(5)
    party.take_outbox()
    assert (party.do("signal"), party.take_outbox()) == ("ok", [])
    assert party.do("expire") == ({"paid": "payment 1"}, None, False)  # from a stale worker
    assert party.status()[:2] == ("waiting", "packed")


def test_a_stale_worker_does_not_reopen_a_wait_that_an_operator_has_voted_for(party):
    party.do("enter paid")
    party.do("enter ship")
    assert party.do("expire") == ({}, None, False)
    assert party.status()[:2] == ("running", "ship")


def test_a_run_without_the_wait_accepts_its_signal(party):
    for operation in ("enter charge", "enter ship", "enter (commit)", "commit"):
        party.do(operation)
    party.take_outbox()
    assert (party.do("signal"), party.take_outbox()) == ("ok", [])
    assert party.status() == ("committed", "ship", None, {"paid": "payment 1"}, False)


@pytest.mark.parametrize(
    ("history", "decision"), [(["cancel"], "commit"), (["enter (commit)", "commit"], "abort")]
)
def test_a_decision_that_contradicts_the_row_is_rejected(party, history, decision):
    for operation in history:
        party.do(operation)
    before = party.row()
    with pytest.raises(TransactionDecided, match="tx forget"):
        party.do(decision)
    assert party.row() == before


def test_the_row_tells_why_a_run_has_failed(party):
    charged = RUN._replace(results={"charge": "ch_1"})
    for operation in (
        party.rows.enter(RUN, "charge", place=0),
        party.rows.record_failure(RUN, "charge", "TimeoutError"),
        party.rows.enter(charged, "ship", place=2),
    ):
        complete(operation)
    assert party.row().error is None
    for operation in (
        party.rows.record_decision(charged, "abort", {"code": 422}),
        party.rows.record_failure(charged, "ship", "HTTP 503: é\0\udc80"),  # late, after the abort
        party.rows.record_failure(RUN, "charge", "from a stale worker"),
        party.rows.record_decision(RUN, "abort", "rollback"),
        party.rows.record_end(RUN),
    ):
        complete(operation)
    found = sql.status(party.connection, checkout(), "42")
    assert found[:5] == ("aborted", "ship", {"code": 422}, "HTTP 503: é\0\udc80", charged.results)
    assert found.began <= found.ended


def test_a_stale_failure_does_not_mark_a_committed_run(party):
    for operation in ("enter ship", "enter (commit)", "commit"):
        party.do(operation)
    complete(party.rows.record_failure(RUN, "ship", "TimeoutError"))
    assert party.row().error is None
