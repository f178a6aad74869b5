"""Reported failures of participants without a callback, from feature level 7 on."""

from typing import Any

import pytest

from raftcoord import commands as c
from raftcoord.commands.cluster import RaiseLevel
from raftcoord.machine.transactions.views import FailureView
from tests.machine.resources.helpers import Sagas


def report(sagas: Sagas, name: str, decision: Any = None, times: int = 1) -> None:
    for _ in range(times):
        sagas.do(c.ReportFailure(1, name, c.AttemptReport(text="down"), decision))


def failures(sagas: Sagas) -> dict[str, FailureView]:
    return {name: one.failure for name, one in sagas.view().participants.items() if one.failure}


def test_failures_are_counted_until_the_vote_or_the_acknowledgement() -> None:
    sagas = Sagas()
    sagas.begin(called=())
    report(sagas, "a", times=10)
    assert failures(sagas) == {"a": FailureView(10, 0, "down", retry_requests=0)}
    sagas.vote("a")
    report(sagas, "b")
    assert list(failures(sagas)) == ["b"]
    sagas.do(c.RollbackTransaction(1))
    assert failures(sagas) == {}
    report(sagas, "b", "abort", times=11)
    report(sagas, "a", "abort")
    assert {name: one.attempts for name, one in failures(sagas).items()} == {"a": 1, "b": 11}
    sagas.do(c.AcknowledgeTransaction(1, "b"))
    assert list(failures(sagas)) == ["a"]


def test_retry_lasts_until_the_next_failure() -> None:
    sagas = Sagas()
    sagas.begin(called=())
    report(sagas, "a")
    for _ in range(2):
        sagas.do(c.RetryCallbacks(1))
    assert failures(sagas)["a"].retry_requests == 2
    report(sagas, "a")
    assert failures(sagas)["a"].retry_requests == 0


@pytest.mark.parametrize("decision", [None, "abort"])
def test_count_continues_after_the_upgrade(decision: Any) -> None:
    sagas = Sagas(c.COUNTED_FAILURES - 1)
    sagas.begin(called=())
    if decision:
        sagas.do(c.RollbackTransaction(1))
    report(sagas, "a", decision, times=2)
    sagas.do(c.RetryCallbacks(1))
    assert b"failures" not in sagas.machine.pack()
    sagas.send(RaiseLevel(c.COUNTED_FAILURES))
    report(sagas, "a", decision)
    assert failures(sagas)["a"].attempts == 3


def test_transaction_that_awaits_no_retry_keeps_no_failure() -> None:
    plain, forgotten = Sagas(), Sagas()
    plain.begin(called=(), ask=None)
    report(plain, "a")
    forgotten.begin(called=())
    forgotten.do(c.RollbackTransaction(1))
    report(forgotten, "a", "abort")
    forgotten.do(c.ForgetTransaction(1))
    report(forgotten, "a", "abort")
    assert failures(plain) == failures(forgotten) == {}
