"""The judge of decision callbacks."""

from __future__ import annotations

from types import SimpleNamespace as Namespace
from typing import Any

import pytest

from chaos.simulation.judges.service.callbacks import Callbacks
from raftcoord.commands import (
    AcknowledgeTransaction,
    BeginTransaction,
    CallbackNote,
    NoteCallbacks,
)
from raftcoord.consensus.raft.core import FOLLOWER, LEADER
from tests.chaos.judges.harness import Log, World, expect_violation

URLS = {"a": "http://receiver.example/a"}


class PendingCallback:
    """Committed transaction 1 with a pending callback to participant a; n1 is the leader."""

    def __init__(self) -> None:
        self.log = Log()
        self.log.apply(
            BeginTransaction(("a",), 9_000, "auto", votes={"a": "commit"}, callbacks=URLS)
        )
        self.judge = self.log.judge(Callbacks)
        self.world: Any = World("n1")
        self.world.hosts["n1"].node = Namespace(core=Namespace(role=LEADER), cluster_time=0)
        self.world.hosts["n1"].machine = self.log.machine
        self.world.leader = lambda: "n1"
        self.judge.began(self.world)

    def deliver(self, decision: str, *answers: int) -> None:
        """Deliver the decision to a, which responds with these statuses."""
        message = {"transaction": 1, "participant": "a", "decision": decision}
        for status in (None, *answers):
            self.judge.notified(0.0, "n1", message, status)

    def end(self, time: int) -> None:
        """End the run at this cluster time."""
        self.world.hosts["n1"].node.cluster_time = time
        self.judge.ended(0.0, self.world)


@pytest.fixture
def pending() -> PendingCallback:
    return PendingCallback()


def test_success_response_acknowledges(pending: PendingCallback) -> None:
    pending.deliver("commit", 500)
    pending.deliver("commit", 204)
    pending.log.apply(AcknowledgeTransaction(1, "a"))
    pending.end(60_000)


def test_error_response_does_not_acknowledge(pending: PendingCallback) -> None:
    pending.deliver("commit", 500)
    with expect_violation("decisions", "a without a 2xx response"):
        pending.log.apply(AcknowledgeTransaction(1, "a"))


def test_wrong_decision_is_sent(pending: PendingCallback) -> None:
    with expect_violation("decisions", "n1 sends abort for transaction 1; the decision is commit"):
        pending.deliver("abort")


def test_follower_sends_a_callback(pending: PendingCallback) -> None:
    pending.world.hosts["n1"].node.core.role = FOLLOWER
    with expect_violation("decisions", "but is not the leader"):
        pending.deliver("commit")


def test_callback_is_overdue(pending: PendingCallback) -> None:
    pending.log.apply(NoteCallbacks((CallbackNote(1, "a", 3, 4_000, "down"),)))
    pending.end(pending.log.time + 8_000)
    with expect_violation("liveness", "a has waited since"):
        pending.end(pending.log.time + 9_000)
