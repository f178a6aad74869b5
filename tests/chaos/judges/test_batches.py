"""The judges on entries that hold several commands."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec import structs

from chaos.simulation.judges.dedup import DedupModel
from raftcoord.commands import (
    AcquireLock,
    BatchDone,
    KeepAlive,
    OpenSession,
    Queued,
    ReleaseLock,
)
from raftcoord.machine.machine import Applied
from tests.chaos.judges.harness import Log, batch_of, expect_violation

TAKEN = AcquireLock("x", "a", ttl=2_000)
WAITS = AcquireLock("x", "b", ttl=2_000, wait=5_000)


@pytest.fixture
def log() -> Log:
    """Return a log with one batch: a acquires x, b waits for it, and session 1 opens."""
    log = Log()
    log.apply_batch(TAKEN, WAITS, OpenSession(9_000))
    return log


def report_unknown(log: Log, *commands: Any, seq: int) -> None:
    """Report an unknown outcome for the batch's first attempt."""
    log.judges.resolved(0.0, "n1", batch_of(*commands, seq=seq), "unknown", 0)


def with_replies(applied: Applied, *replies: Any) -> Applied:
    """Return the same batch with these replies."""
    assert isinstance(applied.reply, BatchDone)
    return structs.replace(applied, reply=BatchDone(applied.reply.first, replies))


def replies(applied: Applied) -> tuple[Any, ...]:
    assert isinstance(applied.reply, BatchDone)
    return applied.reply.replies


def test_commands_of_one_entry_are_judged_in_their_order(log: Log) -> None:
    log.apply_batch(KeepAlive((1,)), ReleaseLock("x", "a", 1), AcquireLock("x", "c", ttl=500))
    log.apply_batch(ReleaseLock("x", "b", 2), AcquireLock("x", "c", ttl=500), after=100)
    log.idle(2_000)
    assert log.judge(DedupModel).counts() == {"requests": 8, "repeats": 0, "batches": 3}


def test_batch_that_is_repeated_answers_with_the_end_of_a_wait(log: Log) -> None:
    log.apply(ReleaseLock("x", "a", 1))
    report_unknown(log, TAKEN, WAITS, OpenSession(9_000), seq=1)
    again = log.apply_batch(TAKEN, WAITS, OpenSession(9_000), seq=1)
    assert not any(isinstance(reply, Queued) for reply in replies(again))
    assert log.judge(DedupModel).counts()["repeats"] == 1


def test_repeated_batch_reports_a_granted_acquire_as_queued(log: Log) -> None:
    log.apply(ReleaseLock("x", "a", 1))
    report_unknown(log, TAKEN, WAITS, OpenSession(9_000), seq=1)

    def waits(applied: Applied) -> Applied:
        first, _, last = replies(applied)
        return with_replies(applied, first, Queued("x", 1, 5_000), last)

    with expect_violation(
        "applied once", r"\('n1', 1, 2\) is repeated in entry 3 and is answered Queued"
    ):
        log.apply_batch(TAKEN, WAITS, OpenSession(9_000), seq=1, tamper=waits)


def test_command_comes_again_in_another_batch(log: Log) -> None:
    with expect_violation(
        "applied once", r"\('n1', 1, 3\) is repeated in entry 2 and is executed again"
    ):
        log.apply_batch(OpenSession(9_000), KeepAlive((1,)), seq=3)


def test_command_has_no_answer(log: Log) -> None:
    with expect_violation(
        "state machine safety", "has 2 commands, of which 2 were executed, and 1 repl"
    ):
        log.apply_batch(
            KeepAlive((1,)),
            OpenSession(9_000),
            tamper=lambda applied: with_replies(applied, replies(applied)[0]),
        )


def test_two_answers_are_swapped(log: Log) -> None:
    with expect_violation("one holder", "entry 2 answers the acquire of y with a grant of z"):
        log.apply_batch(
            AcquireLock("y", "a", ttl=500),
            AcquireLock("z", "a", ttl=500),
            tamper=lambda applied: with_replies(applied, *reversed(replies(applied))),
        )


def test_two_commands_have_one_revision(log: Log) -> None:
    assert log.machine.revision == 3

    def earlier(applied: Applied) -> Applied:
        return structs.replace(applied, reply=BatchDone(3, replies(applied)))

    with expect_violation(
        "state machine safety", r"have the revisions \[3, 4\]; expected \[4, 5\]"
    ):
        log.apply_batch(KeepAlive((1,)), OpenSession(9_000), tamper=earlier)


def test_batched_release_overtakes_a_recent_expiry(log: Log) -> None:
    log.apply_batch(ReleaseLock("x", "a", 1), OpenSession(9_000), after=2_500)
    assert log.machine.locks.table["x"].token == 2, "b waited, and has the lock now"


def test_lease_ends_before_the_release_in_its_batch(
    log: Log, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ReleaseLock, "priority", False)
    with expect_violation("leases", "ends in entry 2, at 1501 ms, 500 ms too early"):
        log.apply_batch(ReleaseLock("x", "a", 1), OpenSession(9_000), after=2_500)
