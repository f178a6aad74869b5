"""The key of a transaction with `remember` outlasts it by 35 days, outside the budget."""

import pytest
from msgspec.structs import replace

from raftcoord import commands as c
from raftcoord.commands import TransactionBounds
from raftcoord.errors import Forgotten, TransactionExists
from raftcoord.machine.execution import CHANGES_PER_ENTRY
from raftcoord.machine.successor import Successor
from raftcoord.machine.transactions import listing
from raftcoord.machine.transactions.owners import ACCOUNT
from raftcoord.machine.transactions.remembered import RememberedKeys
from raftcoord.server.operations.health.checks import key_warnings
from tests.machine.helpers import Driver, check_indexes, copy_of, packed
from tests.machine.resources.finished_helpers import Fast
from tests.machine.resources.helpers import Sagas

MIB = 1 << 20
DAY = 86_400_000
AN_HOUR_LATER = TransactionBounds.RETENTION + 5_000
RUN = c.BeginTransaction(
    ("charge",), DAY, "auto", meta={"order": 1}, key="steps/order/1", ask="in_order", remember=True
)


def finish(driver: Driver, number: int, vote: c.Vote = "commit") -> int:
    driver.do(c.VoteTransaction(number, {"charge": vote}))
    driver.do(c.AcknowledgeTransaction(number, "charge"))
    return number


def run(driver: Driver, order: int = 1, begin: c.BeginTransaction = RUN) -> int:
    return finish(driver, driver.do(replace(begin, key=f"steps/order/{order:028}")).id)


def advance(driver: Driver, milliseconds: int) -> None:
    driver.time += milliseconds
    while (due := driver.machine.next_deadline()) is not None and due <= driver.time:
        driver.tick()
    driver.tick()
    assert not driver.machine.alarms


def keys_of(driver: Driver) -> RememberedKeys:
    return driver.machine.transactions.remembered


@pytest.mark.parametrize("is_forgotten", [False, True], ids=["whole", "shrunk by an operator"])
@pytest.mark.parametrize("decision", ["commit", "abort"])
def test_key_and_decision_last_35_days(decision: c.Vote, is_forgotten: bool) -> None:
    sagas = Sagas()
    finish(sagas, sagas.do(RUN).id, decision)
    for pause in TransactionBounds.RETENTION - 1, 1, 5_000, 34 * DAY:
        assert sagas.view().shrunk == (sagas.time > (0 if is_forgotten else 3_600_000))
        advance(sagas, pause)
        if is_forgotten:
            sagas.do(c.ForgetTransaction(1))
        error = sagas.do(replace(RUN, remember=False))
        assert isinstance(error, TransactionExists)
        assert error.fields["decision"] == decision
    assert error.fields["same_meta"]
    assert not sagas.do(replace(RUN, meta={"order": 2})).fields["same_meta"]
    transactions = sagas.machine.transactions
    assert (transactions.bytes, transactions.count()["over"]) == (0, 0)
    assert listing.page(transactions) == ([], None)
    advance(sagas, TransactionBounds.REMEMBERED - sagas.time)
    assert isinstance(sagas.do(c.ForgetTransaction(1)), Forgotten)
    advance(sagas, 70_000)
    assert (keys_of(sagas).size, transactions.stored.keys) == (0, {})


def test_expired_key_begins_a_run_before_it_is_collected() -> None:
    sagas = Sagas()
    run(sagas)
    advance(sagas, AN_HOUR_LATER)
    advance(sagas, TransactionBounds.REMEMBERED - sagas.time)
    assert run(sagas) == 2
    advance(sagas, AN_HOUR_LATER)
    assert list(keys_of(sagas).table.rows) == [2]


def test_late_note_on_the_participant_that_refused_is_ignored() -> None:
    sagas = Sagas()
    finish(sagas, sagas.do(RUN).id, "abort")
    advance(sagas, AN_HOUR_LATER)
    sagas.fail("charge", 1, voting=True)
    assert sagas.view().participants["charge"].vote == "abort"


def test_restored_cluster_keeps_keys_and_expires_them() -> None:
    sagas = Sagas()
    run(sagas, 1)
    advance(sagas, AN_HOUR_LATER)
    run(sagas, 2)
    unfinished = sagas.do(RUN).id
    sagas.do(c.VoteTransaction(unfinished, {"charge": "commit"}))
    successor = Successor()
    successor.restore(sagas.machine.pack())
    sagas.machine.restore(successor.found_cluster("former"))
    sagas.do(c.AcknowledgeTransaction(unfinished, "charge"))
    advance(sagas, DAY)
    assert sorted(sagas.machine.transactions.stored.keys.values()) == [1, 2, 3]
    assert len(keys_of(sagas).table) == 3
    advance(sagas, 35 * DAY)
    assert not keys_of(sagas).table


def test_oldest_keys_go_beyond_a_quarter_and_none_takes_space() -> None:
    driver, plain = Fast(), Fast()
    for each, begin in (driver, RUN), (plain, replace(RUN, remember=False)):
        each.do(c.SetBudget({"transactions": MIB}))
        for order in range(1_200):
            run(each, order, begin)
            if order % 400 == 399:
                advance(each, AN_HOUR_LATER)
        run(each, 1_200, begin)
    budget, expected = driver.machine.budget, plain.machine.budget
    assert (budget.used, budget.free(ACCOUNT)) == (expected.used, expected.free(ACCOUNT))
    keys = keys_of(driver)
    assert MIB // 4 - 400 < keys.size <= MIB // 4
    assert sorted(keys.table.rows) == list(range(1_201 - len(keys.table), 1_201))
    check_indexes(driver.machine)
    [warning] = key_warnings(driver.machine)
    assert warning.figures["seconds"] == 2 * AN_HOUR_LATER / 1000
    advance(driver, 4 * DAY)
    assert not key_warnings(driver.machine)


def test_full_cluster_keeps_its_keys() -> None:
    driver = Fast()
    driver.do(c.SetBudget({"memory": MIB}))
    for order in range(500):
        run(driver, order)
    advance(driver, AN_HOUR_LATER)
    last = run(driver, 500)
    for number in range(1_000):
        driver.do(c.CommitKeys((c.PutKey(b"%d" % number, bytes(1_000)),)))
    advance(driver, AN_HOUR_LATER)
    assert len(keys_of(driver).table) == last
    assert not key_warnings(driver.machine)


def test_lowered_limit_deletes_in_bounded_entries_alike_on_all_nodes() -> None:
    driver, follower = Fast(), Driver()
    for order in range(2_500):
        run(driver, order)
    advance(driver, AN_HOUR_LATER)
    driver.do(c.SetBudget({"memory": MIB}))
    follower.machine, follower.time = copy_of(driver.machine), driver.time
    keys = keys_of(driver)
    driver.tick()
    follower.tick()
    assert 0 < 2_500 - len(keys.table) < CHANGES_PER_ENTRY // 2
    assert keys.size > keys.limit
    advance(driver, 0)
    advance(follower, 0)
    assert keys.size <= MIB * 0.9 / 4
    assert packed(follower.machine) == packed(driver.machine)
