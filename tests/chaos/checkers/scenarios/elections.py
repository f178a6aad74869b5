"""Histories of elections and run-once slots."""

from __future__ import annotations

from typing import Any

from chaos.history import Operation
from tests.chaos.checkers.histories import TOO_MANY_WAITERS, acquire, holder, op


def election(begin: float, end: float | None, verb: str, **more: Any) -> Operation:
    return op(begin, end, f"election.{verb}", name="L", **{"owner": "a", **more})


def campaign(begin: float, end: float | None, token: int = 0, **more: Any) -> Operation:
    answer = {"token": token} if token else None
    return election(begin, end, "campaign", ttl=10.0, answer=answer, **more)


def proclaim(begin: float, end: float | None, value: str, **more: Any) -> Operation:
    return election(begin, end, "proclaim", token=1, value=value, **more)


def shown(begin: float, value: str | None, term: int | None, *, vacant: bool = False) -> Operation:
    answer = {"leader": None if vacant else holder("a", 1), "value": value, "value_token": term}
    return op(begin, begin + 1, "election.read", name="L", answer=answer)


def slot(begin: float, verb: str, **more: Any) -> Operation:
    return op(begin, begin + 1, f"once.{verb}", name="s", slot="1", **more)


ELECTED = campaign(0, 1, 1)

VALID = {
    "a campaign that a stopping node rejected may have set its value": [
        ELECTED,
        campaign(1, 4, owner="b", wait=5, value="v", slug="not-ready", status=503),
        election(1.5, 2, "resign", token=1),
        shown(5, "v", 2, vacant=True),
    ],
    "a campaign beyond the limit on waiters may have set its value": [
        ELECTED,
        election(1, 4, "campaign", owner="b", ttl=10.0, wait=5, value="v", **TOO_MANY_WAITERS),
        election(1.5, 2, "resign", token=1),
        shown(5, "v", 2, vacant=True),
    ],
    "a campaign inherits the value of the queue entry that it joins": [
        campaign(0, None, wait=5, value="v1"),
        campaign(1, 2, 1, wait=5, value="v2"),
        shown(2, "v1", 1),
    ],
    "a proclamation with an unknown outcome takes effect late": [
        ELECTED,
        proclaim(1, None, "v1"),
        proclaim(2, 3, "v2"),
        shown(4, "v2", 1),
        shown(6, "v1", 1),
    ],
    "a retried proclamation reports a revision after its term": [
        campaign(0, 1, 1, revision=1),
        proclaim(2, 6, "v", revision=9),
        election(3, 4, "resign", token=1, revision=5),
    ],
    "an election and a lock have the same name": [ELECTED, acquire(1, 2, "b", 2)],
}

INVALID = {
    "not linearizable": {
        "two leaders": [ELECTED, campaign(2, 3, 2, owner="b")],
        "a lost term": [ELECTED, shown(2, None, None, vacant=True)],
        "a proclamation after resigning": [
            ELECTED,
            election(2, 3, "resign", token=1),
            proclaim(4, 5, "v"),
        ],
    },
    "value lost": {
        "an older value": [ELECTED, proclaim(1, 2, "v1"), proclaim(3, 4, "v2"), shown(5, "v1", 1)],
        "the campaign's value after a proclamation": [
            campaign(0, 1, 1, value="v1"),
            proclaim(1, 2, "v2"),
            shown(3, "v1", 1),
        ],
    },
    "value never proclaimed": {
        "a rejected value": [ELECTED, proclaim(1, 2, "v", slug="no-leader"), shown(3, "v", 1)],
    },
    "value of another term": {"a wrong term": [ELECTED, proclaim(1, 2, "v"), shown(3, "v", 2)]},
    "slot given twice": {
        "two claimants": [slot(0, "claim", owner="a"), slot(2, "claim", owner="b")]
    },
    "slot lost": {
        "free again": [slot(0, "claim", owner="a"), slot(2, "read", answer={"claimant": None})],
    },
}
