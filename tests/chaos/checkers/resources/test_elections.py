"""Tests of the election and slot checker."""

from typing import Any

import pytest

from chaos.history import Operation
from tests.chaos.checkers.histories import Scenario, found, holder, op, rules


def campaign(
    begin: float, end: float | None, owner: str, token: int | None = None, **more: Any
) -> Operation:
    """Build a campaign that wins `token`, is rejected with `slug`, or has no `end`."""
    answer = more.pop("answer", None)
    ttl = more.pop("ttl", 10.0)
    if token is not None:
        answer = {"token": token, "leader": holder(owner), "expires_in": ttl}
    return op(
        begin,
        end,
        "election.campaign",
        by=owner,
        name="e",
        owner=owner,
        ttl=ttl,
        answer=answer,
        **more,
    )


def resign(begin: float, end: float | None, owner: str, token: int, **more: Any) -> Operation:
    return op(begin, end, "election.resign", by=owner, name="e", owner=owner, token=token, **more)


def proclaim(
    begin: float, end: float | None, owner: str, token: int, value: str, **more: Any
) -> Operation:
    return op(
        begin,
        end,
        "election.proclaim",
        by=owner,
        name="e",
        owner=owner,
        token=token,
        value=value,
        **more,
    )


def read(
    begin: float, end: float, leader: Any = None, value: Any = None, token: int | None = None
) -> Operation:
    answer = {"leader": leader, "value": value, "value_token": token, "queue": 0}
    return op(begin, end, "election.read", by="z", name="e", answer=answer)


def claim(begin: float, end: float | None, owner: str, taken_by: str | None = None) -> Operation:
    """Build a claim, rejected if `taken_by` is set."""
    slug, answer = (None, None) if taken_by is None else ("slot-taken", {"owner": taken_by})
    return op(
        begin,
        end,
        "once.claim",
        by=owner,
        slug=slug,
        answer=answer,
        name="s",
        slot="1",
        owner=owner,
    )


def look(begin: float, end: float, owner: str | None) -> Operation:
    claimant = None if owner is None else {"owner": owner}
    return op(begin, end, "once.read", by="z", name="s", slot="1", answer={"claimant": claimant})


VALID: dict[str, Scenario] = {
    "a stopping node took back a campaign that had been won, with its value": lambda: [
        campaign(0, 1, "a", 1),
        campaign(1, 4, "b", wait=5, value="v", slug="not-ready", status=503),
        resign(1.5, 2, "a", 1),
        read(5, 6, None, "v", 2),
    ],
    "one after the other, and a value that outlives its leader": lambda: [
        campaign(0, 1, "a", 1),
        proclaim(1, 2, "a", 1, "v1"),
        read(2, 3, holder("a", 1), "v1", 1),
        resign(3, 4, "a", 1),
        read(4, 5, None, "v1", 1),
        campaign(5, 6, "b", 2),
        read(6, 7, holder("b", 2), "v1", 1),
        proclaim(7, 8, "b", 2, "v2"),
        read(8, 9, holder("b", 2), "v2", 2),
    ],
    "a campaign brings its value, or that of an earlier one that it joined": lambda: [
        campaign(0, None, "a", wait=5, value="v1"),
        campaign(1, 2, "a", 1, wait=5, value="v2"),
        read(2, 3, holder("a", 1), "v1", 1),
    ],
    "a proclamation of unknown outcome may come late": lambda: [
        campaign(0, 1, "a", 1),
        proclaim(1, None, "a", 1, "v1"),
        proclaim(2, 3, "a", 1, "v2"),
        read(4, 5, holder("a", 1), "v2", 1),
        read(6, 7, holder("a", 1), "v1", 1),
    ],
    "a retried proclamation reports a revision after the term": lambda: [
        campaign(0, 1, "a", 1, revision=1),
        proclaim(2, 6, "a", 1, "v", revision=9),
        resign(3, 4, "a", 1, revision=5),
    ],
    "reads while a value is proclaimed": lambda: [
        campaign(0, 1, "a", 1),
        proclaim(1, 2, "a", 1, "v1"),
        proclaim(3, 6, "a", 1, "v2"),
        read(3.5, 4, holder("a", 1), "v2", 1),
        read(3.2, 5, holder("a", 1), "v1", 1),
    ],
    "an election and a lock of one name": lambda: [
        campaign(0, 1, "a", 1),
        op(1, 2, "lock.acquire", name="e", owner="b", ttl=9.0, answer={"token": 2}),
        campaign(2, 3, "c", slug="lock-held", answer={"holders": [holder("a")]}),
        proclaim(3, 4, "a", 1, "v1"),
    ],
    "one of many has the slot": lambda: [
        claim(0, 2, "a"),
        claim(1, 2, "b", taken_by="a"),
        claim(3, 4, "a"),
        look(0.5, 1.5, None),
        look(4, 5, "a"),
    ],
    "an unacknowledged claim": lambda: [
        look(0, 1, None),
        claim(0, None, "a"),
        claim(2, 3, "b", taken_by="a"),
        look(3, 4, "a"),
        claim(4, 5, "a"),
    ],
}

INVALID: dict[str, tuple[str, Scenario]] = {
    "two leaders": (
        "two holders",
        lambda: [campaign(0, 1, "a", 1), campaign(2, 3, "b", 2), proclaim(4, 5, "a", 1, "v")],
    ),
    "a leader proclaims after resigning": (
        "not linearizable",
        lambda: [campaign(0, 1, "a", 1), resign(2, 3, "a", 1), proclaim(4, 5, "a", 1, "v")],
    ),
    "a term that is lost": (
        "not linearizable",
        lambda: [
            campaign(0, 1, "a", 1, ttl=60.0),
            read(2, 3),
            proclaim(4, 5, "a", 1, "v"),
        ],
    ),
    "a value that went with its leader": (
        "value lost",
        lambda: [
            campaign(0, 1, "a", 1),
            proclaim(1, 2, "a", 1, "v1"),
            resign(3, 4, "a", 1),
            read(5, 6),
        ],
    ),
    "an older value of the same term": (
        "value lost",
        lambda: [
            campaign(0, 1, "a", 1),
            proclaim(1, 2, "a", 1, "v1"),
            proclaim(3, 4, "a", 1, "v2"),
            read(5, 6, holder("a", 1), "v1", 1),
        ],
    ),
    "the campaign value replaces a later proclamation": (
        "value lost",
        lambda: [
            campaign(0, 1, "a", 1, value="v1"),
            proclaim(1, 2, "a", 1, "v2"),
            read(3, 4, holder("a", 1), "v1", 1),
        ],
    ),
    "a former leader proclaims": (
        "value lost",
        lambda: [
            campaign(0, 1, "a", 1),
            resign(1, 2, "a", 1),
            campaign(2, 3, "b", 2),
            proclaim(3, 4, "b", 2, "v2"),
            proclaim(5, None, "a", 1, "v1"),
            read(6, 7, holder("b", 2), "v1", 1),
        ],
    ),
    "a value that was never proclaimed": (
        "value never proclaimed",
        lambda: [
            campaign(0, 1, "a", 1),
            proclaim(1, 2, "a", 1, "v1", slug="not-holder"),
            read(3, 4, holder("a", 1), "v1", 1),
        ],
    ),
    "a value under another term": (
        "value of another term",
        lambda: [
            campaign(0, 1, "a", 1),
            proclaim(1, 2, "a", 1, "v1"),
            read(3, 4, holder("a", 1), "v1", 2),
        ],
    ),
    "a slot for two": ("slot given twice", lambda: [claim(0, 1, "a"), claim(2, 3, "b")]),
    "a slot that is said to be another's": (
        "slot given twice",
        lambda: [claim(0, 1, "a"), claim(2, 3, "b", taken_by="c")],
    ),
    "a slot that is free again": ("slot lost", lambda: [claim(0, 1, "a"), look(2, 3, None)]),
}


@pytest.mark.parametrize("name", VALID)
def test_valid_history_is_accepted(name: str) -> None:
    assert found(*VALID[name]()) == []


@pytest.mark.parametrize("name", INVALID)
def test_invalid_history_is_rejected(name: str) -> None:
    rule, scenario = INVALID[name]
    assert rule in rules(*scenario())
