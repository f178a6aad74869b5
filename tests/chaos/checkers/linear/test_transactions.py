"""Tests of the transaction model."""

from __future__ import annotations

from typing import Any

import pytest

from chaos.checkers import Violation
from chaos.history import Operation
from tests.chaos.checkers.histories import (
    Scenario,
    linearizability_findings,
    op,
)


def begun(begin: float, end: float, *names: str, **more: Any) -> Operation:
    arguments = {"timeout": 9.0, "decide": "on_request", **more}
    answer = {"id": 1, "state": "open", "decision": None}
    return op(begin, end, "transaction.begin", participants=list(names), answer=answer, **arguments)


def case(state: str, decision: str | None = None, **more: Any) -> dict[str, Any]:
    shown: dict[str, Any] = {"id": 1, "state": state, "decision": decision}
    for field in ("reason", "participants"):
        if field in more:
            shown[field] = more[field]
    return shown


def ask(
    begin: float, end: float | None, what: str, shown: dict[str, Any] | None = None, **more: Any
) -> Operation:
    return op(begin, end, f"transaction.{what}", id=1, answer=shown, **more)


def voted(
    begin: float, end: float | None, who: str, what: str = "commit", **more: Any
) -> Operation:
    shown = more.pop("answer", case("open") if what == "commit" else ABORTED)
    return ask(begin, end, "vote", shown, participant=who, vote=what, **more)


def told(acked: bool) -> dict[str, Any]:
    """Return participants p, acknowledged if `acked`, and q, unacknowledged."""
    return {"p": {"vote": "commit", "acked": acked}, "q": {"vote": "abort", "acked": False}}


ABORTED = case("aborted", "abort", reason="vote")
COMMITTED = case("committed", "commit")

VALID: dict[str, Scenario] = {
    "votes missing, then all there": lambda: [
        begun(0, 1, "p", "q"),
        voted(1, 2, "p"),
        ask(2, 3, "commit", {"missing": ["q"]}, slug="votes-missing"),
        voted(3, 4, "q"),
        ask(4, 5, "commit", COMMITTED),
        ask(5, 6, "ack", COMMITTED, participant="p"),
        ask(6, 7, "ack", case("finished", "commit"), participant="q"),
    ],
    "the last vote decides": lambda: [
        begun(0, 1, "p", decide="auto"),
        voted(1, 2, "p", answer=COMMITTED),
    ],
    "asked of before it was there": lambda: [
        ask(0, 1, "read", slug="unknown-transaction", status=404),
        begun(0, 2, "p"),
    ],
    "a commit with an unknown outcome": lambda: [
        begun(0, 1, "p"),
        voted(1, 2, "p"),
        ask(2, None, "commit"),
        ask(3, 4, "read", case("open", participants={"p": {"vote": "commit", "acked": False}})),
        ask(5, 6, "rollback", COMMITTED, slug="transaction-decided"),
    ],
    "its time is over": lambda: [
        begun(0, 1, "p", timeout=2.0),
        ask(3, 4, "rollback", case("aborted", "abort", reason="timeout")),
    ],
    "its session ended, at its time": lambda: [
        op(0, 0.1, "session.open", ttl=2.0, answer={"id": 5}),
        begun(0.2, 0.3, "p", session=5, timeout=2.0),
        ask(4, 5, "read", case("aborted", "abort", reason="session-gone")),
        ask(6, 7, "read", case("aborted", "abort", reason="timeout")),
    ],
    "a vote repeated after the rollback may be rejected or accepted": lambda: [
        begun(0, 1, "p", "q"),
        voted(1, 2, "p"),
        voted(2, 3, "q", "abort"),
        ask(3, 4, "ack", ABORTED, participant="p"),
        voted(4, 5, "p", answer=ABORTED, slug="transaction-decided"),
        voted(5, 6, "p", answer=ABORTED),
    ],
    "a callback acknowledges spontaneously": lambda: [
        begun(0, 1, "p", "q", callbacks={"p": "http://r/"}, votes={"p": "commit"}),
        voted(1, 2, "q", "abort"),
        ask(3, 4, "read", case("aborted", "abort", reason="vote", participants=told(False))),
        ask(5, 6, "read", case("aborted", "abort", reason="vote", participants=told(True))),
    ],
    "nothing is decided that could be acknowledged": lambda: [
        begun(0, 1, "p"),
        ask(1, 2, "ack", case("open"), participant="p", slug="transaction-open"),
        voted(2, 3, "x", answer={}, slug="unknown-participant"),
    ],
}

INVALID: dict[str, Scenario] = {
    "a callback's acknowledgement is lost": lambda: [
        begun(0, 1, "p", "q", callbacks={"p": "http://r/"}, votes={"p": "commit"}),
        voted(1, 2, "q", "abort"),
        ask(3, 4, "read", case("aborted", "abort", reason="vote", participants=told(True))),
        ask(5, 6, "read", case("aborted", "abort", reason="vote", participants=told(False))),
    ],
    "committed with a vote missing": lambda: [
        begun(0, 1, "p", "q"),
        voted(1, 2, "p"),
        ask(3, 4, "commit", COMMITTED),
    ],
    "open after its decision": lambda: [
        begun(0, 1, "p"),
        voted(1, 2, "p", "abort"),
        ask(3, 4, "read", case("open")),
    ],
    "aborted, with another reason": lambda: [
        begun(0, 1, "p"),
        ask(2, 3, "rollback", case("aborted", "abort", reason="timeout")),
    ],
    "refused, though it can be committed": lambda: [
        begun(0, 1, "p"),
        voted(1, 2, "p"),
        ask(3, 4, "commit", {"missing": ["p"]}, slug="votes-missing"),
    ],
    "open, though the last vote is in": lambda: [
        begun(0, 1, "p", decide="auto"),
        voted(1, 2, "p", answer=case("open")),
    ],
    "finished before all acknowledged": lambda: [
        begun(0, 1, "p", "q"),
        voted(1, 2, "p", "abort"),
        ask(2, 3, "ack", case("finished", "abort", reason="vote"), participant="p"),
    ],
    "unknown, though it was begun": lambda: [
        begun(0, 1, "p"),
        ask(2, 3, "read", slug="unknown-transaction", status=404),
    ],
    "forgotten at once": lambda: [
        begun(0, 1, "p"),
        voted(1, 2, "p", "abort"),
        ask(3, 4, "read", slug="forgotten", status=410),
    ],
    "a late vote": lambda: [
        begun(0, 1, "p", "q"),
        voted(1, 2, "p", "abort"),
        voted(3, 4, "q", answer=ABORTED),
    ],
    "a conflict with a vote that was never given": lambda: [
        begun(0, 1, "p"),
        voted(1, 2, "p", answer={"participant": "p", "vote": "abort"}, slug="vote-conflict"),
    ],
}


@pytest.mark.parametrize("name", VALID)
def test_valid_history_is_linearizable(name: str) -> None:
    assert linearizability_findings(*VALID[name]()) == []


@pytest.mark.parametrize("name", INVALID)
def test_invalid_history_is_not_linearizable(name: str) -> None:
    (violation,) = linearizability_findings(*INVALID[name]())
    assert isinstance(violation, Violation)
    assert violation.rule == "not linearizable"
    assert 1 <= len(violation.operations) <= 4
