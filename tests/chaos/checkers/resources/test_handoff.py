"""Tests of the ring handoff checker."""

from typing import Any

import pytest

from chaos.checkers.resources import handoff
from chaos.history import Operation
from tests.chaos.checkers.histories import Scenario, history, op


def opened(begin: float, session: int) -> Operation:
    by = f"s{session}"
    return op(begin, begin + 0.1, "session.open", by=by, ttl=60.0, answer={"id": session})


def look(
    begin: float, end: float, session: int | None, token: int = 2, key: str = "k"
) -> Operation:
    """Build a lookup that is settled for `session`, or moving if that is None."""
    answer: dict[str, Any] = {"members": ["m"], "version": 9, "state": "moving"}
    if session is not None:
        answer |= {"state": "settled", "session": session, "token": token}
    return op(begin, end, "ring.lookup", by="z", ring="r", key=key, n=1, answer=answer)


def ack(begin: float, end: float | None, session: int, version: int, ring: str = "r") -> Operation:
    answer = {"name": ring, "version": version, "changed": True}
    return op(
        begin,
        end,
        "ring.ack",
        by=f"s{session}",
        ring=ring,
        member="m",
        version=version,
        session=session,
        answer=answer,
    )


def close(begin: float, end: float, session: int) -> Operation:
    return op(begin, end, "session.close", by=f"s{session}", id=session, answer={"id": session})


def after_an_acknowledgement() -> list[Operation]:
    return [look(1, 2, 1), look(3, 4, None), ack(5, 6, 1, 3), look(5.5, 7, 2, 3), look(8, 9, 2, 3)]


def after_one_of_unknown_outcome() -> list[Operation]:
    return [look(1, 2, 1), ack(3, None, 1, 3), look(4, 5, 2, 3)]


def after_the_end_of_a_session() -> list[Operation]:
    return [look(1, 2, 1), close(3, 4, 1), look(3.5, 5, 2, 3)]


def back_to_who_never_let_go() -> list[Operation]:
    return [look(1, 2, 1), look(3, 4, None), look(5, 6, 1, 4), look(7, 8, 1, 4)]


def two_keys() -> list[Operation]:
    return [look(1, 2, 1), look(3, 4, 2, 3, key="other"), look(5, 6, 1)]


VALID: list[Scenario] = [
    after_an_acknowledgement,
    after_one_of_unknown_outcome,
    after_the_end_of_a_session,
    back_to_who_never_let_go,
    two_keys,
]


@pytest.mark.parametrize("scenario", VALID, ids=lambda scenario: scenario.__name__)
def test_valid_history_is_accepted(scenario: Scenario) -> None:
    assert _rules(scenario()) == set()


def while_the_former_owner_serves() -> list[Operation]:
    return [look(1, 2, 1), look(3, 4, 2, 3)]


def before_the_acknowledgement() -> list[Operation]:
    return [look(1, 2, 1), look(3, 4, 2, 3), ack(5, 6, 1, 3)]


def after_that_of_an_older_version() -> list[Operation]:
    return [look(1, 2, 1, 5), ack(3, 4, 1, 5), look(5, 6, 2, 7)]


def after_that_of_another_ring() -> list[Operation]:
    return [look(1, 2, 1), ack(3, 4, 1, 9, ring="q"), look(5, 6, 2, 3)]


@pytest.mark.parametrize(
    "scenario",
    [
        while_the_former_owner_serves,
        before_the_acknowledgement,
        after_that_of_an_older_version,
        after_that_of_another_ring,
    ],
    ids=lambda scenario: scenario.__name__,
)
def test_two_owners_are_found(scenario: Scenario) -> None:
    assert _rules(scenario()) == {"two owners of a key"}


def test_tokens_grow_from_owner_to_owner() -> None:
    decreases = [look(1, 2, 1, 7), ack(3, 4, 1, 8), look(5, 6, 2, 6)]
    assert _rules(decreases) == {"ownership token decreases"}
    same = [look(1, 2, 1, 7), ack(3, 4, 1, 8), look(5, 6, 2, 7)]
    assert _rules(same) == {"ownership token repeated"}


def _rules(scenario: list[Operation]) -> set[str]:
    checked = history(opened(0, 1), opened(0.2, 2), *scenario)
    return {violation.rule for violation in handoff.check(checked)}
