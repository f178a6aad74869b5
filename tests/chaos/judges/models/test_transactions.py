"""The models of transactions and request deduplication."""

from __future__ import annotations

from typing import Any

import pytest

from chaos.simulation.judges.dedup import DedupModel
from raftcoord.commands import (
    AcknowledgeTransaction,
    AcquireLock,
    BeginTransaction,
    CancelAcquire,
    CloseSession,
    CommitTransaction,
    Envelope,
    Guard,
    JoinRing,
    OpenSession,
    ReleaseLock,
    RollbackTransaction,
    SimpleCommit,
    SimplePrepare,
    SimpleRollback,
    TransactionAnswer,
    VoteTransaction,
    encode,
)
from raftcoord.machine.events import Event, SessionEvent, TransactionEvent
from tests.chaos.judges.harness import Log, expect_violation, with_events, with_reply, with_result


def begin(timeout: int = 5_000, **more: Any) -> BeginTransaction:
    """Return a command that begins a transaction with participants a and b."""
    return BeginTransaction(("a", "b"), timeout, **more)


def vote(number: int, **votes: Any) -> VoteTransaction:
    return VoteTransaction(number, votes)


def decides(decision: str, reason: str | None = None, number: int = 1) -> Any:
    """Return a `tamper` function that makes the entry report this decision."""
    state = "committed" if decision == "commit" else "aborted"
    event = Event("transaction.decided", str(number), TransactionEvent(state, decision, reason))
    answer: Any = TransactionAnswer(number, state, decision, reason)  # type: ignore[arg-type]
    return lambda it: with_result(it, answer, event)


@pytest.fixture
def log() -> Log:
    """Return a log with transaction 1: participants a and b, timeout 5 s."""
    log = Log()
    log.apply(begin())
    return log


# Decisions.


def test_decisions_by_the_rule_are_valid(log: Log) -> None:
    log.apply(vote(1, a="commit"))
    log.apply(CommitTransaction(1))
    log.apply(vote(1, b="commit"))
    log.apply(CommitTransaction(1))
    log.apply(CommitTransaction(1))
    log.apply(RollbackTransaction(1))
    log.apply(AcknowledgeTransaction(1, "a"))
    log.apply(AcknowledgeTransaction(1, "b"))
    log.apply(begin(decide="auto"))
    log.apply(vote(2, a="commit", b="commit"))
    log.apply(begin(decide="auto"))
    log.apply(vote(3, a="commit"))
    log.apply(vote(3, b="abort"))
    log.apply(vote(3, b="commit"))
    log.apply(begin(500))
    log.idle(600)
    log.apply(vote(4, a="commit"))
    log.apply(OpenSession(2_000))
    log.apply(begin(session=1))
    log.apply(begin(session=1))
    log.apply(RollbackTransaction(5))
    log.apply(CloseSession(1))
    log.apply(CommitTransaction(6))


def test_prepared_values_by_the_rule_are_valid(log: Log) -> None:
    log.apply(SimplePrepare("k", 900, "v"))
    log.apply(SimplePrepare("k", 900, "w"))
    log.apply(SimpleCommit("k", "v"))
    log.apply(SimpleRollback("k"))
    log.apply(SimplePrepare("k", 900, "w"))
    log.apply(SimpleRollback("k", "w"))
    log.apply(SimplePrepare("k", 900, "x"))
    log.idle(1_000)
    log.apply(SimpleCommit("k", "x"))


def test_commit_without_a_vote(log: Log) -> None:
    log.apply(vote(1, a="commit"))
    with expect_violation(
        "decisions", r"decides commit of transaction 1 \(None\): without the votes of b"
    ):
        log.apply(CommitTransaction(1), tamper=decides("commit"))


def test_commit_against_a_vote(log: Log) -> None:
    log.apply(begin(decide="auto"))
    log.apply(vote(2, a="commit"))
    with expect_violation("decisions", "without the votes of b"):
        log.apply(vote(2, b="abort"), tamper=decides("commit", None, 2))


def test_unrequested_commit(log: Log) -> None:
    log.apply(vote(1, a="commit"))
    with expect_violation("decisions", "no command requested it"):
        log.apply(vote(1, b="commit"), tamper=decides("commit"))


def test_guards_by_the_rule_are_valid(log: Log) -> None:
    log.apply(OpenSession(5_000))
    log.apply(AcquireLock("l", "w", ttl=9_000))
    log.apply(JoinRing("r", "m"))
    guards = (Guard(lock="l", token=1), Guard(session=1), Guard(ring="r", version=1))
    all_for_it = {"a": "commit", "b": "commit"}
    log.apply(begin(votes=all_for_it, guards=guards))
    log.apply(CommitTransaction(2))
    log.apply(begin(votes=all_for_it, guards=guards, decide="auto"))
    for breaking in (JoinRing("r", "n"), CloseSession(1), ReleaseLock("l", "w", 1)):
        log.apply(begin(votes=all_for_it, guards=guards))
        log.apply(breaking)
        log.apply(CommitTransaction(log.machine._store.counters["transaction"]))
        guards = guards[:-1]
    decisions = [row.decision for row in log.machine.transactions.table.rows.values()]
    assert decisions == [None, "commit", "commit", "abort", "abort", "abort"]


def test_commit_against_a_guard(log: Log) -> None:
    log.apply(AcquireLock("l", "w", ttl=9_000))
    log.apply(begin(votes={"a": "commit", "b": "commit"}, guards=(Guard(lock="l", token=1),)))
    log.apply(ReleaseLock("l", "w", 1))
    with expect_violation("decisions", "the guard on lock l with token 1 did not hold"):
        log.apply(CommitTransaction(2), tamper=decides("commit", None, 2))


def test_abort_by_a_guard_that_held(log: Log) -> None:
    log.apply(AcquireLock("l", "w", ttl=9_000))
    log.apply(begin(votes={"a": "commit", "b": "commit"}, guards=(Guard(lock="l", token=1),)))
    with expect_violation("decisions", "all guards held"):
        log.apply(CommitTransaction(2), tamper=decides("abort", "guard", 2))


def test_vote_after_rollback(log: Log) -> None:
    log.apply(vote(1, a="commit"))
    log.apply(RollbackTransaction(1))
    log.apply(AcknowledgeTransaction(1, "a"))
    answer: Any = TransactionAnswer(1, "aborted", "abort", "rollback")
    with expect_violation("decisions", "which it has rolled back"):
        log.apply(vote(1, a="commit"), tamper=lambda applied: with_reply(applied, answer))


def test_commit_after_the_timeout(log: Log) -> None:
    log.apply(vote(1, a="commit", b="commit"))
    log.idle(5_000)
    with expect_violation("decisions", "decides transaction 1 again: commit, after abort"):
        log.apply(CommitTransaction(1), tamper=decides("commit"))


def test_commit_whose_session_is_gone(log: Log) -> None:
    log.apply(OpenSession(2_000))
    log.apply(begin(session=1))
    log.apply(vote(2, a="commit", b="commit"))
    ended = Event("session.ended", "1", SessionEvent("closed"))
    decided = Event("transaction.decided", "2", TransactionEvent("committed", "commit", None))
    with expect_violation("decisions", "decides commit of transaction 2 .* or its session ended"):
        log.apply(CloseSession(1), tamper=lambda it: with_events(it, ended, decided))


def test_vote_after_the_timeout(log: Log) -> None:
    log.idle(5_000)
    answer = TransactionAnswer(1, "open", None, None)
    with expect_violation("decisions", "accepts a vote of transaction 1, which has ended"):
        log.apply(vote(1, a="commit"), tamper=lambda it: with_result(it, answer))


def test_vote_that_is_changed(log: Log) -> None:
    log.apply(vote(1, a="commit"))
    answer = TransactionAnswer(1, "open", None, None)
    with expect_violation("decisions", "accepts the vote abort of a .*: conflicting vote"):
        log.apply(vote(1, a="abort"), tamper=lambda it: with_reply(it, answer))


@pytest.mark.parametrize(
    ("reason", "judge", "words"),
    [
        ("rollback", "decisions", "no command requested"),
        ("vote", "decisions", "no participant voted abort"),
        ("session-gone", "decisions", "its session is open"),
        (None, "decisions", "no cause"),
        ("timeout", "leases", "too early"),
    ],
)
def test_abort_without_a_cause(log: Log, reason: str | None, judge: str, words: str) -> None:
    with expect_violation(judge, words):
        log.apply(vote(1, a="commit"), tamper=decides("abort", reason))


def test_transaction_is_decided_twice(log: Log) -> None:
    log.apply(RollbackTransaction(1))
    with expect_violation("decisions", "decides transaction 1 again: abort, after abort"):
        log.apply(RollbackTransaction(1), tamper=decides("abort", "rollback"))


def test_another_decision_is_answered(log: Log) -> None:
    log.apply(RollbackTransaction(1))
    answer = TransactionAnswer(1, "committed", "commit", None)
    with expect_violation("decisions", "answers commit for transaction 1; it is abort"):
        log.apply(CommitTransaction(1), tamper=lambda it: with_reply(it, answer))


def test_undecided_transaction_outlives_its_session(log: Log) -> None:
    log.apply(OpenSession(2_000))
    log.apply(begin(session=1))
    event = Event("session.ended", "1", SessionEvent("closed"))
    with expect_violation("decisions", "transaction 2 is open; its session is gone"):
        log.apply(CloseSession(1), tamper=lambda it: with_events(it, event))


def test_transaction_that_was_never_begun(log: Log) -> None:
    with expect_violation("decisions", "transaction 9, which was never begun"):
        log.apply(RollbackTransaction(1), tamper=decides("abort", "rollback", 9))


def test_id_that_is_reused(log: Log) -> None:
    with expect_violation("decisions", "begins transaction 1 again"):
        log.apply(
            begin(), tamper=lambda it: with_reply(it, TransactionAnswer(1, "open", None, None))
        )


# Duplicate requests.


def report_unknown(log: Log, command: Any, seq: int) -> bytes:
    """Report an unknown outcome for the request's first attempt."""
    payload = encode(Envelope("n1", 1, seq, 1, "", command))
    log.judges.resolved(0.0, "n1", payload, "unknown", 0)
    return payload


def test_repeat_that_is_answered_as_before_is_valid() -> None:
    log = Log()
    for command in (
        OpenSession(9_000),
        AcquireLock("x", "a", 1),
        AcquireLock("x", "b", None, 500, 5_000),
        AcquireLock("x", "b", 1),
        ReleaseLock("x", "a", 1),
        CancelAcquire("x", "b", "n1", 1, 3),
    ):
        log.apply(command)
        for _ in range(2):
            report_unknown(log, command, log.seq)
            log.apply(command, seq=log.seq)
    log.apply(AcquireLock("x", "b", None, 500, 5_000), seq=99)
    assert log.judge(DedupModel).counts() == {"requests": 7, "repeats": 12, "batches": 0}


def test_wait_that_ended_is_answered_with_its_end() -> None:
    log = Log()
    log.apply(AcquireLock("x", "a", None, 60_000))
    waits = AcquireLock("x", "b", None, 500, 200)
    log.apply(waits)
    report_unknown(log, waits, log.seq)
    log.apply(waits, after=300, seq=log.seq)


def test_repeat_is_executed_again() -> None:
    log = Log()
    log.apply(OpenSession(9_000))
    report_unknown(log, OpenSession(9_000), 1)
    event = Event("session.opened", "2", SessionEvent("opened"))
    with expect_violation(
        "applied once", r"\('n1', 1, 1\) is repeated in entry 2 and is executed again"
    ):
        log.apply(OpenSession(9_000), seq=1, tamper=lambda it: with_events(it, event))


def test_repeat_changes_the_state() -> None:
    log = Log()
    log.apply(OpenSession(9_000))
    report_unknown(log, OpenSession(9_000), 1)
    log.machine.dedup.replies.rows.clear()
    with expect_violation("applied once", "and changes the state"):
        log.apply(OpenSession(9_000), seq=1, tamper=with_events)


def test_repeat_is_answered_differently() -> None:
    log = Log()
    first = log.apply(OpenSession(9_000))
    log.apply(OpenSession(8_000))
    report_unknown(log, OpenSession(8_000), 2)
    with expect_violation("applied once", "and is answered SessionOpened"):
        log.apply(OpenSession(8_000), seq=2, tamper=lambda it: with_reply(it, first.reply))


def test_request_id_that_is_reused() -> None:
    log = Log()
    log.apply(OpenSession(9_000))
    with expect_violation("applied once", "is reused for another command at entry 2"):
        log.apply(OpenSession(8_000), seq=1)


def test_proposal_that_was_refused_is_in_the_log() -> None:
    log = Log()
    log.judge(DedupModel).started(0, "n1", 1)
    payload = encode(Envelope("n1", 1, 1, 1, "", OpenSession(9_000)))
    log.judges.resolved(0.0, "n1", payload, "refused", 0)
    log.apply(OpenSession(9_000), seq=1)
    with expect_violation(
        "applied once", "is 1 times in the log; of 1 attempts all but 0 were refused"
    ):
        log.judge(DedupModel).ended(9.0, None)


def test_refused_attempt_and_its_retry_are_both_applied() -> None:
    log = Log()
    log.apply(OpenSession(9_000), seq=1)
    payload = encode(Envelope("n1", 1, 1, 1, "", OpenSession(9_000)))
    log.judges.resolved(0.0, "n1", payload, "refused", 0)
    with expect_violation("applied once", "for the 2th time, after 0 attempts of unknown outcome"):
        log.apply(OpenSession(9_000), seq=1)


def test_attempt_may_die_with_its_node() -> None:
    log = Log()
    log.judge(DedupModel).started(0, "n1", 1)
    payload = encode(Envelope("n1", 1, 1, 1, "", OpenSession(9_000)))
    log.judges.resolved(0.0, "n1", payload, "refused", 0)
    log.judge(DedupModel).stopped(1, "n1", 1, "kill")
    log.apply(OpenSession(9_000), seq=1)
    log.judge(DedupModel).ended(9.0, None)


def test_unapplied_proposal_is_reported_as_applied() -> None:
    with expect_violation("applied once", "reports a proposal as entry 4: not applied"):
        payload = encode(Envelope("n1", 1, 1, 1, "", OpenSession(9_000)))
        DedupModel().resolved(1.0, "n1", payload, "applied", 4)
