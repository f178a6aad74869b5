"""Finished transactions are packed and can shrink, from feature level 4 on."""

from typing import Any

import pytest
from msgspec.structs import replace

from raftcoord import commands as c
from raftcoord.commands import BudgetBounds, SimpleBounds, TransactionBounds
from raftcoord.commands.cluster import RaiseLevel
from raftcoord.errors import Forgotten, LimitReached, TransactionDecided, TransactionExists
from raftcoord.machine.successor import Successor
from raftcoord.machine.transactions import listing
from tests.machine.resources.finished_helpers import DTM, OK, ORDER, Fast, run
from tests.machine.resources.helpers import UNAVAILABLE, Sagas


def test_packed_transaction_shows_everything_and_keeps_no_secret() -> None:
    sagas = Sagas()
    options = c.CallbackOptions(50, headers={"Token": "secret"}, trace={"traceparent": "secret"})
    sagas.do(replace(ORDER, options=options))
    sagas.vote("stock", results={"stock": b"7"}, report=OK)
    sagas.vote("payment")
    before = sagas.view()
    sagas.vote("shipping")
    sagas.do(replace(DTM, options=c.DtmOptions(headers={"Token": "secret"})))
    sagas.do(c.VoteTransaction(2, {"01": "commit"}))
    view = sagas.view()
    assert not sagas.machine.transactions.table
    assert replace(view, participants={}) == replace(
        before, participants={}, state="finished", decision="commit", expires_in=None, step=None
    )
    stock = replace(before.participants["stock"], acked=True, callback=None)
    assert view.participants["stock"] == stock
    assert b"secret" not in b"".join(sagas.machine.pack())


def test_packed_transaction_accepts_late_acknowledgements_and_notes() -> None:
    sagas = Sagas()
    sagas.do(c.BeginTransaction(("a", "b"), 60_000, votes={"a": "abort"}))
    sagas.fail("a", 1, voting=True)
    assert sagas.do(c.AcknowledgeTransaction(1, "a")).state == "aborted"
    assert sagas.do(c.AcknowledgeTransaction(1, "b")).state == "finished"
    assert [one.text for one in sagas.view().participants["a"].attempts] == [UNAVAILABLE.text]


@pytest.mark.parametrize("level", [c.TRACKED, c.BUDGETED])
def test_forget_shrinks_until_the_retention_ends(level: int) -> None:
    sagas = Sagas(level)
    run(sagas, meta={"cart": "x" * 3_000})
    sagas.do(RaiseLevel(c.BUDGETED))
    transactions = sagas.machine.transactions
    before = transactions.bytes
    assert sagas.do(c.ForgetTransaction(1)).decision == "commit"
    assert transactions.bytes < before - 2_000
    sagas.time = TransactionBounds.RETENTION - 1
    sagas.do(c.ForgetTransaction(1))
    view = sagas.view()
    assert (view.shrunk, view.key, view.meta, view.participants) == (True, "order/1", None, {})
    assert listing.page(transactions, "finished", prefix="order/") == ([view], None)
    sagas.time += 1
    assert isinstance(sagas.do(c.ForgetTransaction(1)), Forgotten)
    sagas.time += 70_000
    sagas.tick()
    assert transactions.bytes == 0


@pytest.mark.parametrize(
    ("changes", "differs"),
    [
        ({"meta": {"customer": "c-98765", "order": 123_456}, "timeout": 5, "callbacks": {}}, []),
        ({"meta": None}, ["same_meta"]),
        ({"participants": ORDER.participants[::-1]}, ["same_participants"]),
        ({"ask": "at_once"}, ["same_ask"]),
    ],
)
def test_shrunk_transaction_never_runs_twice(changes: dict[str, Any], differs: list[str]) -> None:
    sagas = Sagas()
    sagas.do(c.ForgetTransaction(run(sagas)))
    successor = Successor()
    successor.restore(sagas.machine.pack())
    sagas.machine.restore(successor.found_cluster("former"))
    error = sagas.do(replace(ORDER, **changes))
    assert isinstance(error, TransactionExists)
    assert (error.fields["shrunk"], error.fields["decision"]) == (True, "commit")
    assert [name for name, value in error.fields.items() if value is False] == differs


@pytest.mark.parametrize("decision", ["commit", "abort"])
def test_shrunk_transaction_rejects_what_contradicts_its_decision(decision: c.Vote) -> None:
    sagas = Sagas()
    sagas.do(c.BeginTransaction(("a",), 60_000, "auto", votes={"a": decision}))
    sagas.do(c.AcknowledgeTransaction(1, "a"))
    sagas.do(c.ForgetTransaction(1))
    for vote in ("commit", "abort"):
        voted, acked = sagas.vote("a", vote), sagas.do(c.AcknowledgeTransaction(1, "a", vote))
        assert isinstance(voted, TransactionDecided) == ("abort" in (vote, decision))
        assert isinstance(acked, TransactionDecided) == (vote != decision)
    assert sagas.view().reason == (None if decision == "commit" else "vote")


@pytest.mark.parametrize("acknowledged", [True, False])
def test_forgotten_dtm_message_is_not_sent_again(acknowledged: bool) -> None:
    sagas, message = Sagas(), replace(DTM, kind="msg")
    sagas.do(message)
    if acknowledged:
        sagas.do(c.AcknowledgeTransaction(1, "01"))
    sagas.do(c.ForgetTransaction(1))
    answer, found = sagas.do(message), sagas.machine.dtm.find("g")
    assert (answer.id, answer.state, sagas.active()) == (1, "finished", [])
    assert found is not None
    assert (found.record.is_bare, found.plan.status(found.record)) == (True, "succeed")
    assert isinstance(sagas.do(c.AbortDtm("g", "msg")), TransactionDecided)


def test_shrunk_prepare_keeps_its_decision() -> None:
    sagas = Sagas()
    sagas.do(c.SimplePrepare(key="key", value="value", expire=60_000))
    sagas.do(c.SimpleCommit("key", "value"))
    sagas.do(c.ForgetTransaction(1))
    assert isinstance(sagas.do(c.SimpleRollback("key")), TransactionDecided)
    sagas.time = 2 * SimpleBounds.SIMPLE_RETENTION
    sagas.tick()
    assert sagas.machine.transactions.bytes == 0


def test_key_is_free_before_its_transaction_is_collected() -> None:
    sagas = Sagas()
    run(sagas, retention=TransactionBounds.RETENTION)
    sagas.time = TransactionBounds.RETENTION
    assert run(sagas, retention=1) == 2
    sagas.time += 5
    assert run(sagas, key="other") == 3
    assert sagas.machine.transactions.count()["over"] == 1


def test_transaction_is_charged_to_the_identity_that_began_it() -> None:
    driver = Fast()
    driver.identity = "shop"
    driver.do(ORDER)
    driver.identity = "participant"
    shares = driver.machine._store.account("transactions").by_owner
    for name in ORDER.participants:
        driver.do(c.VoteTransaction(1, {name: "commit"}, {name: b"1"}, OK))
        assert list(shares) == ["shop"]
    driver.do(c.ForgetTransaction(1))
    assert list(shares) == ["shop"]


def test_oldest_shrink_under_pressure_only_if_the_operator_allows_it() -> None:
    driver, large = Fast(), replace(ORDER, key=None, meta={"cart": "x" * 20_000})
    transactions = driver.machine.transactions
    for _ in range(100):
        run(driver, large)
    driver.do(c.SetBudget({"transactions": BudgetBounds.MEMORY_LIMIT_MIN}))
    assert all(isinstance(driver.do(large), LimitReached) for _ in range(10))
    assert not transactions.get(1).shrunk

    driver.do(c.SetBudget(shrink=True))
    assert isinstance(driver.do(large), LimitReached)
    assert [transactions.get(number).shrunk for number in (8, 9)] == [True, False]
    assert any(not isinstance(driver.do(large), LimitReached) for _ in range(10))
    last = max(run(driver, large) for _ in range(100))
    assert not transactions.get(last).shrunk


def test_page_is_bounded_in_bytes() -> None:
    driver = Fast()
    for _ in range(20):
        run(driver, key=None, meta={"cart": "x" * 64_000})
    transactions = driver.machine.transactions
    views, cursor = listing.page(transactions)
    assert len(views) == cursor == 9
    assert listing.page(transactions, prefix="none") == ([], 9)


def test_full_budget_accepts_the_submit_of_a_prepared_transaction() -> None:
    driver, tcc = Fast(), c.BeginDtm("g", "tcc", False)
    driver.do(tcc)
    driver.do(c.RegisterDtmBranch("g", DTM.branches[0]))
    for _ in range(20):
        run(driver, key=None, meta={"cart": "x" * 64_000})
    driver.do(c.SetBudget({"transactions": BudgetBounds.MEMORY_LIMIT_MIN}))
    assert isinstance(driver.do(replace(tcc, gid="other")), LimitReached)
    assert driver.do(replace(tcc, submit=True)).decision == "commit"
