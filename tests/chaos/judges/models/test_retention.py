"""The model of transaction retention."""

from __future__ import annotations

import pytest

from chaos.simulation.profiles import PROFILES, replace
from chaos.simulation.simulate import simulate
from raftcoord.commands import (
    AcknowledgeTransaction,
    AdvanceClock,
    BeginTransaction,
    CommitTransaction,
    VoteTransaction,
)
from raftcoord.machine.events import Event
from raftcoord.machine.transactions.transactions import Transactions
from tests.chaos.judges.harness import Log, expect_violation, with_events

FORGOTTEN = Event("transaction.forgotten", "1", None)


@pytest.fixture
def log() -> Log:
    """Return a log with transaction 1 committed but not acknowledged."""
    log = Log()
    log.apply(BeginTransaction(("a",), 10_000, "on_request"))
    log.apply(VoteTransaction(1, {"a": "commit"}))
    log.apply(CommitTransaction(1))
    return log


def test_unacknowledged_commit_is_forgotten(log: Log) -> None:
    with expect_violation(
        "decisions", "entry 4 forgets transaction 1, which a did not acknowledge"
    ):
        log.apply(AdvanceClock(1), seq=0, tamper=lambda it: with_events(it, FORGOTTEN))


def test_transaction_is_forgotten_too_early(log: Log) -> None:
    log.apply(AcknowledgeTransaction(1, "a"))
    with expect_violation("decisions", "entry 5 forgets transaction 1 .* ms too early"):
        log.apply(AdvanceClock(1), after=500, seq=0, tamper=lambda it: with_events(it, FORGOTTEN))


def test_short_retention_expires_during_a_run(monkeypatch: pytest.MonkeyPatch) -> None:
    gone = []
    expire = Transactions.expire

    def seen(self: Transactions, number: int) -> None:
        record = self.stored.get(number)
        gone.append(record and record.decision)
        expire(self, number)

    monkeypatch.setattr(Transactions, "expire", seen)
    sizes = {"retention": 1_000, "in_flight": 100}
    profile = replace(
        PROFILES["three"], seconds=6.0, workloads=("transactions",), sizes=sizes, http_every=0
    )
    assert simulate(2, profile).broken is None
    assert {"commit", "abort"} <= set(gone)
