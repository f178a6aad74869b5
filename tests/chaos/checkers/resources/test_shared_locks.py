"""Tests of the checker for shared locks and semaphores."""

from __future__ import annotations

from typing import Any

from chaos.checkers.resources import shared_locks
from chaos.history import Operation
from tests.chaos.checkers.histories import history, op


def take(begin: float, end: float, token: int, by: str, **how: Any) -> Operation:
    """Build a three-second grant of lock sharing/1."""
    answer = {"token": token, "expires_in": 3.0}
    return op(
        begin,
        end,
        "sharing.acquire",
        by=by,
        answer=answer,
        name="sharing/1",
        owner=by,
        ttl=3.0,
        **how,
    )


def give_back(begin: float, end: float, token: int, by: str) -> Operation:
    return op(begin, end, "sharing.release", by=by, name="sharing/1", owner=by, token=token)


def look(begin: float, end: float, *tokens: int) -> Operation:
    answer = {"holders": [{"token": token} for token in tokens]}
    return op(begin, end, "sharing.read", by="z", answer=answer, name="sharing/1")


def rules(*operations: Operation) -> list[str]:
    return [found.rule for found in shared_locks.check(history(*operations))]


def test_shared_holders_may_overlap() -> None:
    assert not rules(
        take(0, 0.1, 1, "a", mode="shared"),
        take(0.2, 0.3, 2, "b", mode="shared"),
        look(0.4, 0.5, 1, 2),
        give_back(0.6, 0.7, 1, "a"),
        give_back(0.6, 0.7, 2, "b"),
        take(0.8, 0.9, 3, "c"),
        look(1.0, 1.1, 3),
    )


def test_exclusive_holder_excludes_all_others() -> None:
    shared = take(0, 0.1, 1, "a", mode="shared")
    assert rules(shared, take(0.2, 0.3, 2, "b")) == ["capacity exceeded"]
    assert rules(take(0, 0.1, 1, "a"), take(0.2, 0.3, 2, "b", mode="shared")) == [
        "capacity exceeded"
    ]


def test_a_semaphore_gives_no_more_permits_than_it_has() -> None:
    two = take(0, 0.1, 1, "a", limit=3, permits=2)
    assert not rules(two, take(0.2, 0.3, 2, "b", limit=3))
    assert rules(two, take(0.2, 0.3, 2, "b", limit=3, permits=2)) == ["capacity exceeded"]


def test_possibly_expired_lease_does_not_conflict() -> None:
    assert not rules(take(0, 0.1, 1, "a"), take(3.0, 3.1, 2, "b"))
    assert rules(take(0, 0.1, 1, "a"), take(2.0, 2.1, 2, "b")) == ["capacity exceeded"]


def test_tokens_grow() -> None:
    shared = {"mode": "shared"}
    assert rules(take(0, 0.1, 2, "a", **shared), take(0.2, 0.3, 1, "b", **shared)) == ["tokens"]
    again = rules(take(0, 0.1, 1, "a", **shared), take(0.05, 0.3, 1, "b", **shared))
    assert again == ["tokens"]


def test_a_holder_is_shown() -> None:
    shared = {"mode": "shared"}
    held = take(0, 0.1, 1, "a", **shared), take(0, 0.1, 2, "b", **shared)
    assert rules(*held, look(0.2, 0.3, 2)) == ["grant lost"]
    assert not rules(*held, give_back(0.15, 0.4, 1, "a"), look(0.2, 0.3, 2))


def take_all(begin: float, end: float, tokens: dict[str, int], by: str) -> Operation:
    answer = {"tokens": tokens, "expires_in": 3.0}
    kind, names = "sharing.acquire-all", list(tokens)
    return op(begin, end, kind, by=by, answer=answer, names=names, owner=by, ttl=3.0)


def force(begin: float, end: float | None, *tokens: int) -> Operation:
    """Build a forced release."""
    return op(begin, end, "sharing.force", by="z", answer={"tokens": tokens}, name="sharing/1")


def test_several_at_once_are_held_each() -> None:
    several = take_all(0, 0.1, {"sharing/1": 1, "sharing/2": 2}, "a")
    assert rules(several, take(0.2, 0.3, 3, "b")) == ["capacity exceeded"]
    tokens = {"sharing/1": 1, "sharing/2": 2}
    back = op(0.15, 0.18, "sharing.release-all", by="a", owner="a", tokens=tokens)
    assert not rules(several, back, take(0.2, 0.3, 3, "b"))


def test_reentrant_grant_lasts_until_the_last_release() -> None:
    again = op(
        0.2,
        0.3,
        "sharing.acquire",
        answer={"token": 1, "expires_in": 2.8, "count": 2},
        name="sharing/1",
        owner="a",
        ttl=3.0,
        reentrant=True,
    )
    once = op(
        0.4, 0.5, "sharing.release", answer={"token": 1, "count": 1}, name="sharing/1", token=1
    )
    held = take(0, 0.1, 1, "a"), again, once
    assert rules(*held, take(0.6, 0.7, 2, "b")) == ["capacity exceeded"]
    assert not rules(*held, give_back(0.5, 0.6, 1, "a"), take(0.6, 0.7, 2, "b"))


def test_forced_release_ends_the_grant() -> None:
    held, later = take(0, 0.1, 1, "a"), take(0.4, 0.5, 2, "b")
    assert not rules(held, force(0.2, 0.3, 1), later)
    assert not rules(held, force(0.2, None), later)
    assert not rules(force(0.0, None), take(0.1, 0.15, 1, "a"), later)
    assert rules(held, force(0.2, 0.3), later) == ["capacity exceeded"]
