"""Tests of the checker for guarded transactions."""

from __future__ import annotations

from typing import Any

import pytest

from chaos.history import Operation
from tests.chaos.checkers.histories import (
    Scenario,
    acquire,
    linearizability_findings,
    op,
    release,
    rules,
)

GUARD = {"lock": "L", "token": 1}
COMMITTED = {"id": 1, "state": "committed", "decision": "commit"}
ABORTED = {"id": 1, "state": "aborted", "decision": "abort", "reason": "guard", "guard": GUARD}


def begun(begin: float, end: float, *guards: dict[str, Any], **more: Any) -> Operation:
    answer = more.pop("answer", {"id": 1, "state": "open", "decision": None})
    arguments = {"timeout": 90.0, "decide": "on_request", "votes": {"p": "commit"}, **more}
    return op(
        begin,
        end,
        "transaction.begin",
        participants=["p"],
        guards=list(guards) or [GUARD],
        answer=answer,
        **arguments,
    )


def commit(begin: float, end: float | None, answer: dict[str, Any] = COMMITTED) -> Operation:
    slug = "transaction-decided" if answer["decision"] == "abort" else None
    return op(begin, end, "transaction.commit", id=1, answer=answer, slug=slug)


def seen(begin: float, end: float, answer: dict[str, Any]) -> Operation:
    return op(begin, end, "transaction.read", id=1, answer=answer)


VALID: dict[str, Scenario] = {
    "it held": lambda: [acquire(0, 1, "a", 1), begun(1, 2), commit(2, 3), release(3, 4, "a", 1)],
    "let go, then aborted": lambda: [
        acquire(0, 1, "a", 1),
        begun(1, 2),
        release(2, 3, "a", 1),
        commit(3, 4, ABORTED),
        seen(4, 5, ABORTED),
    ],
    "let go while the commit is on its way": lambda: [
        acquire(0, 1, "a", 1),
        begun(1, 2),
        commit(2, 5),
        release(3, 4, "a", 1),
    ],
    "an unacknowledged abort": lambda: [
        acquire(0, 1, "a", 1),
        begun(1, 2),
        release(2, 3, "a", 1),
        commit(3, None),
        seen(4, 5, ABORTED),
    ],
    "its lease was over": lambda: [
        acquire(0, 1, "a", 1, ttl=2.0),
        begun(1, 1.5),
        commit(3, 4, ABORTED),
    ],
    "a release with an unknown outcome": lambda: [
        acquire(0, 1, "a", 1),
        begun(1, 2),
        release(2, None, "a", 1),
        commit(3, 4, ABORTED),
    ],
    "the last vote of it decides": lambda: [
        acquire(0, 1, "a", 1),
        begun(1, 2, decide="auto", votes={}),
        release(2, 3, "a", 1),
        op(3, 4, "transaction.vote", id=1, participant="p", vote="commit", answer=ABORTED),
    ],
}

INVALID: dict[str, tuple[str, Scenario]] = {
    "committed after the release": (
        "commit past a guard",
        lambda: [acquire(0, 1, "a", 1), begun(1, 2), release(2, 3, "a", 1), commit(4, 5)],
    ),
    "committed while another holds it": (
        "commit past a guard",
        lambda: [
            acquire(0, 1, "a", 1, ttl=1.5),
            begun(1, 1.4),
            acquire(2, 3, "b", 2),
            commit(4, 5),
        ],
    ),
    "committed after the end of its session": (
        "commit past a guard",
        lambda: [
            op(0, 1, "session.open", ttl=9.0, answer={"id": 5}),
            begun(1, 2, {"session": 5}),
            op(2, 3, "session.close", id=5),
            commit(4, 5),
        ],
    ),
    "committed by a vote after the release": (
        "commit past a guard",
        lambda: [
            acquire(0, 1, "a", 1),
            begun(1, 2, decide="auto", votes={}),
            release(2, 3, "a", 1),
            op(4, 5, "transaction.vote", id=1, participant="p", vote="commit", answer=COMMITTED),
        ],
    ),
    "aborted, though it held": (
        "abort past a guard",
        lambda: [acquire(0, 1, "a", 1), begun(1, 2), commit(3, 4, ABORTED)],
    ),
}


@pytest.mark.parametrize("name", VALID)
def test_valid_history_is_accepted(name: str) -> None:
    found = rules(*VALID[name]())
    assert not found & {"commit past a guard", "abort past a guard"}
    assert linearizability_findings(*VALID[name]()) == []


@pytest.mark.parametrize("name", INVALID)
def test_invalid_history_is_rejected(name: str) -> None:
    rule, scenario = INVALID[name]
    assert rule in rules(*scenario())


def test_guard_abort_without_a_guard_is_not_linearizable() -> None:
    scenario = [begun(1, 2), commit(3, 4, ABORTED)]
    scenario[0].arguments["guards"] = []
    assert len(linearizability_findings(*scenario)) == 1


def test_unacknowledged_begin_may_carry_votes() -> None:
    shown = {"p": {"vote": "commit", "acked": False}}
    scenario = [begun(0, None), seen(1, 2, {**COMMITTED, "participants": shown})]
    assert "vote from nowhere" not in rules(*scenario)
    scenario[0].arguments["votes"] = {}
    assert "vote from nowhere" in rules(*scenario)
