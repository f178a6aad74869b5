"""Options, attempts and results of transactions, from feature level 4 on."""

from typing import Any

import pytest

from raftcoord import commands as c
from raftcoord.commands import TransactionBounds
from raftcoord.commands.cluster import RaiseLevel
from raftcoord.errors import LimitReached, Malformed
from raftcoord.machine.transactions.views import AttemptView
from tests.machine.resources.helpers import NAMES, UNAVAILABLE, Sagas


def test_reads_show_options_without_headers_and_trace() -> None:
    sagas = Sagas()
    sagas.begin(retry_interval=50, headers={"Authorization": "x"}, trace={"traceparent": "00"})
    assert sagas.machine.transactions.options(1).headers == {"Authorization": "x"}
    assert sagas.view().options == c.CallbackOptions(retry_interval=50)


@pytest.mark.parametrize(
    "options",
    [
        {"retry_interval": -1},
        {"max_retry_interval": TransactionBounds.RETRY_INTERVAL + 1},
        {"max_retry_interval": 10, "retry_interval": 11},
        {"request_timeout": TransactionBounds.REQUEST_TIMEOUT + 1},
        {"vote_attempts": -1},
        {"abort_on": (200,)},
        {"headers": {"a": "x" * TransactionBounds.CALLBACK_HEADERS_BYTES}},
    ],
)
def test_option_out_of_range_is_rejected(options: dict[str, Any]) -> None:
    error = Sagas().begin(**options)
    assert isinstance(error, Malformed)
    assert next(iter(options)) in error.detail


def test_history_orders_a_late_note_before_the_vote() -> None:
    sagas = Sagas()
    sagas.begin()
    sagas.time = 5_000
    sagas.vote("a", report=c.AttemptReport(200, "a body", ago=10))
    sagas.fail("a", 1, voting=True)
    assert sagas.view().participants["a"].attempts == (
        AttemptView(None, 0, 503, "try later", failed=True),
        AttemptView(None, 10, 200, "", failed=False),
    )


def test_failing_undos_do_not_evict_the_refusal() -> None:
    sagas = Sagas()
    sagas.begin()
    sagas.vote("a", "abort", report=c.AttemptReport(409, "x" * 999, ago=1 << 60))
    for attempts in range(1, 12):
        sagas.fail("a", attempts, voting=False)
    first, *undos = sagas.view().participants["a"].attempts
    assert (first.status, first.text) == (409, "x" * TransactionBounds.CALLBACK_ERROR)
    assert [undo.decision for undo in undos] == ["abort"] * (TransactionBounds.KEPT_ATTEMPTS - 1)


def test_last_failed_vote_attempt_aborts_and_undoes_the_step() -> None:
    sagas = Sagas()
    sagas.begin(vote_attempts=2)
    sagas.vote("a")
    sagas.fail("b", 0, voting=True)
    sagas.fail("b", 1, voting=True)
    assert sagas.view().state == "open"
    sagas.fail("b", 2, voting=True)
    assert (sagas.view().reason, sagas.active()) == ("attempts", ["b"])
    sagas.fail("b", 9, voting=False)
    assert "b" in sagas.active()


def test_reported_failures_count_as_vote_attempts() -> None:
    sagas = Sagas()
    sagas.begin(called=(), vote_attempts=2)
    sagas.vote("a")
    for name in ("a", "a", "b"):
        assert sagas.do(c.ReportFailure(1, name, UNAVAILABLE)).state == "open"
    assert sagas.do(c.ReportFailure(1, "b", UNAVAILABLE)).reason == "attempts"
    sagas.do(c.ReportFailure(1, "b", UNAVAILABLE, "abort"))
    shown = {name: one.attempts for name, one in sagas.view().participants.items()}
    assert not shown["a"]
    assert [attempt.decision for attempt in shown["b"]] == [None, None, "abort"]


def test_result_over_a_limit_does_not_block_its_vote() -> None:
    sagas, largest = Sagas(), b"1" * TransactionBounds.STEP_RESULT_BYTES
    sagas.do(c.BeginTransaction(tuple("abcdef"), 60_000, "auto", ask="in_order"))
    for name, result in zip("abcdef", (largest + b"1", *[largest] * 4, b"1"), strict=True):
        answer = sagas.vote(name, results={name: result})
    assert answer.decision == "commit"
    results = [one.result for one in sagas.view().participants.values()]
    assert results == [c.DROPPED_RESULT, *[largest] * 4, c.DROPPED_RESULT]


@pytest.mark.parametrize("ask", ["in_order", "at_once", None])
def test_undo_in_order_waits_for_a_failing_undo(ask: c.Ask | None) -> None:
    sagas = Sagas()
    sagas.begin(ask=ask, undo="in_order")
    sagas.do(c.VoteTransaction(1, {"a": "commit", "b": "commit", "c": "abort"}))
    for name in reversed(NAMES):
        sagas.fail(name, 1, voting=False)
        assert sagas.active() == [name]
        sagas.do(c.AcknowledgeTransaction(1, name))


@pytest.mark.parametrize(("ask", "active"), [("in_order", []), (None, ["a"])])
def test_undo_in_order_waits_for_a_step_without_callback(ask: Any, active: list[str]) -> None:
    sagas = Sagas()
    sagas.begin(called=("a",), ask=ask, undo="in_order")
    sagas.do(c.VoteTransaction(1, {"a": "commit", "b": "abort"}))
    assert sagas.active() == active
    sagas.do(c.AcknowledgeTransaction(1, "b"))
    assert sagas.active() == ["a"]


def test_undo_in_order_does_not_order_confirmations() -> None:
    sagas = Sagas()
    sagas.begin(ask="at_once", undo="in_order")
    sagas.do(c.VoteTransaction(1, dict.fromkeys(NAMES, "commit")))
    assert sagas.active() == list(NAMES)


def test_ask_again_is_no_failure_and_does_not_delay_the_undo() -> None:
    sagas = Sagas()
    sagas.begin(vote_attempts=1)
    reports = (c.AttemptReport(202, ongoing=True),)
    sagas.do(c.NoteCallbacks((c.CallbackNote(1, "a", 0, 60_000, "202", True, reports),)))
    assert sagas.do(c.RollbackTransaction(1)).reason == "rollback"
    step = sagas.view().participants["a"]
    assert step.callback is not None
    assert (step.callback.next_in, step.attempts[0].failed) == (0, False)


def test_repr_of_options_hides_header_values() -> None:
    assert "secret" not in repr(c.CallbackOptions(headers={"Authorization": "secret"}))


def test_fixed_byte_limit_ends_with_level_3(monkeypatch: pytest.MonkeyPatch) -> None:
    sagas, saga = Sagas(c.TRACKED), c.BeginTransaction(NAMES, 60_000, ask="in_order")
    sagas.do(saga)
    monkeypatch.setattr(TransactionBounds, "TRACKED_BYTES", sagas.machine.transactions.bytes)
    assert isinstance(sagas.do(saga), LimitReached)
    assert sagas.do(c.BeginTransaction(NAMES, 60_000)).state == "open"
    assert sagas.vote("a", results={"a": b"1" * TransactionBounds.RESULT_BYTES}).state == "open"
    sagas.do(RaiseLevel(c.BUDGETED))
    assert sagas.do(saga).state == "open"
