"""Tests of the idempotency key checker."""

from typing import Any

import pytest

from chaos.checkers.counters import check as count
from chaos.history import Operation
from tests.chaos.checkers.histories import Scenario, found, history, op, rules


def opened(
    begin: float, end: float | None, key: str, number: int | None = None, **more: Any
) -> Operation:
    answer = None if number is None else {"id": number, "ttl": 2.0}
    return op(begin, end, "keyed.open", idempotency_key=key, ttl=2.0, answer=answer, **more)


def taken(
    begin: float, end: float | None, key: str, token: int | None = None, **more: Any
) -> Operation:
    answer = None if token is None else {"token": token, "expires_in": 20.0}
    return op(
        begin,
        end,
        "keyed.acquire",
        idempotency_key=key,
        name="L",
        owner="a",
        ttl=20.0,
        answer=answer,
        **more,
    )


def freed(begin: float, end: float | None, key: str, token: int, **more: Any) -> Operation:
    answer = None if "slug" in more else {"token": token}
    return op(
        begin,
        end,
        "keyed.release",
        idempotency_key=key,
        name="L",
        owner="a",
        token=token,
        answer=answer,
        **more,
    )


VALID: dict[str, Scenario] = {
    "asked until there is an answer, and once more": lambda: [
        opened(0, None, "k", node="n1"),
        opened(1, 2, "k", 1, node="n2"),
        opened(2, 3, "k", 1, node="n3"),
        opened(3, 4, "k2", 2),
    ],
    "a grant expires soon after a late replay": lambda: [
        taken(0, 1, "k", 1),
        taken(18, 19, "k", 1),
        freed(22, 23, "f", 1, slug="not-holder"),
    ],
    "refused, and then taken": lambda: [
        taken(0, 1, "k", slug="lock-held"),
        taken(1, 2, "k", 3),
        freed(2, None, "f", 3),
        freed(3, 4, "f", 3),
        taken(4, 5, "k", slug="grant-over"),
    ],
    "an undelivered grant is released and acquired again": lambda: [
        taken(0, None, "k"),
        taken(7, 8, "k", 2),
    ],
    "a grant that ran out, and one that ran out unheard": lambda: [
        taken(0, None, "k2", by="b"),
        taken(30, 31, "k2", slug="grant-over", by="b"),
        taken(0, 1, "k", 1),
        freed(30, 31, "f", 1, slug="not-holder"),
    ],
}
INVALID: dict[str, tuple[str, Scenario]] = {
    "another session": (
        "different response for one key",
        lambda: [opened(0, 1, "k", 1), opened(1, 2, "k", 2)],
    ),
    "another grant": (
        "different response for one key",
        lambda: [taken(0, 1, "k", 1), taken(1, 2, "k", 2)],
    ),
    "refused after it was done": (
        "different response for one key",
        lambda: [taken(0, 1, "k", 1), taken(1, 2, "k", slug="lock-held")],
    ),
    "refused by its first attempt": (
        "refused by its own attempt",
        lambda: [taken(0, None, "k"), taken(1, 2, "k", slug="already-held")],
    ),
    "rejected because of a released grant": (
        "refused by its own attempt",
        lambda: [taken(0, None, "k"), taken(7, 8, "k", slug="grant-over")],
    ),
    "released twice": (
        "grant lost",
        lambda: [
            taken(0, 1, "k", 1),
            freed(1, None, "f", 1),
            freed(2, 3, "f", 1, slug="not-holder"),
        ],
    ),
}


@pytest.mark.parametrize("name", VALID)
def test_valid_history_is_accepted(name: str) -> None:
    assert found(*VALID[name]()) == []


@pytest.mark.parametrize("name", INVALID)
def test_invalid_history_is_rejected(name: str) -> None:
    rule, scenario = INVALID[name]
    assert rule in rules(*scenario())


def test_attempts_under_one_key_make_one_thing() -> None:
    """Two unacknowledged attempts may create one session, but not two."""

    def made(*attempts: Operation, then: int) -> list[str]:
        checked = history(*attempts, opened(8, 9, "last", then), fresh=True)
        return [violation.rule for violation in count(checked)]

    unacked = [opened(0, None, "k"), opened(1, None, "k")]
    assert made(*unacked, then=2) == []
    assert made(*unacked, then=3) == ["executed twice"]
    assert made(opened(0, None, "k"), opened(1, 2, "k", 1), then=2) == []
    assert made(opened(0, None, "k"), opened(1, 2, "k", 2), then=3) == ["executed twice"]
