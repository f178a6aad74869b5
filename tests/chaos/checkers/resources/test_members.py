"""Tests of the checker for real ring members."""

from __future__ import annotations

import pytest

from chaos.checkers.resources import members
from chaos.history import Operation
from tests.chaos.checkers.histories import Scenario, history, op


def owns(begin: float, end: float | None, by: str, token: int) -> Operation:
    """Build the ownership of a key. The session has the number of the token."""
    return op(begin, end, "native.own", by=by, name="key", token=token, session=token)


def claims(at: float, by: str, token: int) -> Operation:
    return op(at, at + 0.001, "native.claim", by=by, name="key", token=token)


def lease(at: float, session: int) -> Operation:
    return op(at, at + 0.01, "native.session", id=session, answer={"expires_in": 3.0})


def term(begin: float, end: float) -> Operation:
    return op(begin, end, "native.member", member="m", process="a", session=1)


def ring(at: float, *sessions: int, process: str = "a") -> Operation:
    meta = {"process": process}
    answer = {"members": [{"id": "m", "session": session, "meta": meta} for session in sessions]}
    return op(at, at + 0.01, "native.ring", answer=answer)


def moving(*times: float) -> list[Operation]:
    """Build reads of a range that waits for its handoff, while the cluster accepts writes."""
    answer = {"ranges": [{"token": 5, "settled": False}]}
    writes = [op(tenth / 10, tenth / 10 + 0.01, "lock.acquire") for tenth in range(200)]
    return [*writes, *(op(at, at, "native.ranges", member="m", answer=answer) for at in times)]


CASES: dict[str, tuple[Scenario, str | None]] = {
    "handoff after on_revoked": (
        lambda: [owns(0, 1, "a", 1), lease(0.5, 1), owns(1.1, None, "b", 2)],
        None,
    ),
    "handoff during on_revoked": (
        lambda: [owns(0, 2, "a", 1), claims(0.5, "a", 1), lease(0.5, 1), owns(1, None, "b", 2)],
        "two owners",
    ),
    "handoff after the lease of a killed owner": (
        lambda: [owns(0, None, "a", 1), lease(1, 1), owns(4, None, "b", 2)],
        None,
    ),
    "session closed without on_revoked": (
        lambda: [owns(0, None, "a", 1), lease(1, 1), owns(2, None, "b", 2)],
        "two owners",
    ),
    "claim after a pause": (lambda: [claims(5, "b", 2), claims(6, "a", 1)], "two owners"),
    "one token for two processes": (lambda: [claims(1, "a", 1), claims(9, "b", 1)], "two owners"),
    "member deleted by its predecessor": (
        lambda: [term(0, 5), lease(1, 1), ring(1, 1), ring(2)],
        "member removed",
    ),
    "member expired": (lambda: [term(0, 9), lease(1, 1), ring(5)], None),
    "member replaced": (lambda: [term(0, 1.5), lease(1, 1), ring(2, 2, process="b")], None),
    "member rejoined": (lambda: [term(0, 5), lease(1, 1), ring(2, 2)], None),
    "handoff waits for a lease": (lambda: moving(1, 5), None),
    "handoff never completes": (lambda: moving(1, 5, 18), "handoff stuck"),
    "no member gets a key": (lambda: [term(n, n + 1) for n in range(10)], "nothing acknowledged"),
}


@pytest.mark.parametrize("name", CASES)
def test_verdict(name: str) -> None:
    scenario, rule = CASES[name]
    found = [violation.rule for violation in members.check(history(*scenario()))]
    assert found == ([] if rule is None else [rule])
