"""Tests of the queue checker."""

from __future__ import annotations

from typing import Any

import pytest

from chaos.checkers.resources.queues import (
    CUT_SHORT,
    NO_CAUSE,
    NOT_ANSWERED,
    OVERTAKEN,
    TOO_FEW,
    TOO_MANY,
)
from chaos.history import SECOND, Fault, Operation
from tests.chaos.checkers.histories import Scenario, acquire, found, holder, op, release, rules
from tests.chaos.checkers.resources.test_expiry import writes

HELD: dict[str, Any] = {"holders": [holder("x", 1)], "queue": 0}


def waited_for(at: float, count: int) -> Operation:
    """Build a read that reports `count` waiters."""
    answer = {"holders": [holder("x", 1)], "queue": count}
    return op(at, at + 0.1, "lock.read", by="r", name="L", answer=answer)


def timed_out(begin: float, end: float, owner: str, wait: float, **more: Any) -> Operation:
    """Build a wait that times out."""
    return acquire(begin, end, owner, wait=wait, slug="lock-held", answer=HELD, **more)


def held() -> Operation:
    return acquire(0, 0.1, "x", 1, ttl=1_000.0)


VALID: dict[str, Scenario] = {
    "first come, first served": lambda: [
        held(),
        acquire(1, 5, "a", 2, wait=9),
        waited_for(2, 1),
        acquire(3, 7, "b", 3, wait=9),
        release(4, 4.5, "x", 1),
        release(6, 6.5, "a", 2),
    ],
    "a retry joins its unacknowledged queue entry": lambda: [
        held(),
        acquire(1, None, "b", wait=9),
        timed_out(2, 7, "a", 5),
        acquire(3, 5, "b", 2, wait=9),
        release(4, 4.5, "x", 1),
    ],
    "a second request joins its holder's queue entry": lambda: [
        held(),
        timed_out(1, 4, "b", 3),
        timed_out(2, 7, "a", 5),
        acquire(3, 5, "b", 2, wait=9),
        release(4, 4.5, "x", 1),
    ],
    "the arrival order is unknown": lambda: [
        held(),
        acquire(1, 7, "a", 3, wait=9),
        acquire(1.5, 5, "b", 2, wait=9),
        waited_for(2, 2),
        release(4, 4.5, "x", 1),
        release(6, 6.5, "b", 2),
    ],
    "the one that was seen to wait may be another": lambda: [
        held(),
        acquire(1, 7, "a", 3, wait=9),
        acquire(1.5, None, "c", wait=9),
        waited_for(2, 1),
        acquire(3, 5, "b", 2, wait=9),
        release(4, 4.5, "x", 1),
        release(6, 6.5, "b", 2),
    ],
    "the place may be that of an earlier request of the same holder": lambda: [
        held(),
        acquire(0.5, None, "a", wait=2),
        acquire(1, 7, "a", 3, wait=9),
        waited_for(2, 1),
        acquire(3, 5, "b", 2, wait=9),
        release(4, 4.5, "x", 1),
        release(6, 6.5, "b", 2),
    ],
    "its wait was over when the next one was served": lambda: [
        held(),
        timed_out(1, 4, "a", 2),
        waited_for(2, 1),
        acquire(2.5, 3.9, "b", 2, wait=9),
        release(3.5, 3.8, "x", 1),
    ],
    "a waiter disconnected": lambda: [
        held(),
        acquire(1, None, "a", wait=9),
        waited_for(2, 1),
        acquire(3, 5, "b", 2, wait=9),
        release(4, 4.5, "x", 1),
    ],
    "requests of one holder have one place": lambda: [
        held(),
        acquire(1, None, "a", wait=9),
        timed_out(1.5, 8, "a", 6),
        waited_for(2, 1),
    ],
    "one with an unknown outcome may still wait": lambda: [
        held(),
        acquire(1, None, "a", wait=1),
        waited_for(90, 1),
    ],
    "rejected in favour of the first waiter": lambda: [
        op(
            0,
            1,
            "lock.acquire",
            name="L",
            owner="b",
            ttl=1.0,
            slug="lock-held",
            answer={"holders": [], "queue": 1},
        ),
        acquire(0, 1, "a", 1, wait=5),
    ],
    "a delayed waiter need not be counted early": lambda: [
        *writes(),
        held(),
        timed_out(1, 9, "a", 6),
        waited_for(2.9, 0),
    ],
    "a possibly uncommitted waiter need not be counted": lambda: [
        held(),
        timed_out(1, 9, "a", 6),
        waited_for(4, 0),
    ],
    "a possibly expired waiter need not be counted": lambda: [
        *writes(),
        held(),
        timed_out(1, 7.1, "a", 6),
        waited_for(6.9, 0),
    ],
    "a later one is served when a wait may be over": lambda: [
        held(),
        timed_out(1, 7.1, "a", 6),
        acquire(3, 6.95, "b", 2, wait=9),
        release(6.8, 6.9, "x", 1),
    ],
    "a wait that ends in time": lambda: [*writes(), held(), timed_out(1, 6.2, "a", 5)],
    "a wait that outlasts the time without a leader": lambda: [
        *writes(0, 10),
        *writes(30, 40),
        held(),
        timed_out(9, 31, "a", 5),
    ],
    "its node was cut off": lambda: [*writes(), held(), timed_out(1, 60, "a", 5, node="n2")],
}

INVALID: dict[str, tuple[str, Scenario]] = {
    "the second is served before the first": (
        OVERTAKEN,
        lambda: [
            held(),
            acquire(1, 7, "a", 3, wait=9),
            waited_for(2, 1),
            acquire(3, 5, "b", 2, wait=9),
            release(4, 4.5, "x", 1),
            release(6, 6.5, "b", 2),
        ],
    ),
    "an overtaken waiter times out": (
        OVERTAKEN,
        lambda: [
            held(),
            timed_out(1, 12, "a", 10),
            waited_for(2, 1),
            acquire(3, 5, "b", 2, wait=9),
            release(4, 4.5, "x", 1),
        ],
    ),
    "an overtaken waiter is known only from its timeout": (
        OVERTAKEN,
        lambda: [
            held(),
            timed_out(1, 11.1, "a", 10),
            acquire(3, 5, "b", 2, wait=9),
            release(4, 4.5, "x", 1),
        ],
    ),
    "a wait is over too early": (CUT_SHORT, lambda: [held(), timed_out(1, 3, "a", 6)]),
    "a waiter is not counted": (
        TOO_FEW,
        lambda: [*writes(), held(), timed_out(1, 7.1, "a", 6), waited_for(4, 0)],
    ),
    "two wait and one is counted": (
        TOO_FEW,
        lambda: [
            *writes(),
            held(),
            timed_out(1, 7.1, "a", 6),
            timed_out(1, 7.1, "b", 6),
            waited_for(4, 1),
        ],
    ),
    "rejected because of an empty queue": (
        NO_CAUSE,
        lambda: [
            held(),
            acquire(3, 4, "a", slug="lock-held", answer={**HELD, "queue": 0, "reason": "queued"}),
        ],
    ),
    "a long expired queue entry cannot be joined": (
        OVERTAKEN,
        lambda: [
            held(),
            acquire(1, None, "b", wait=5),
            timed_out(301, 311.1, "a", 10),
            acquire(303, 305, "b", 2, wait=9),
            release(304, 304.5, "x", 1),
        ],
    ),
    "an acquire without a wait overtakes": (
        OVERTAKEN,
        lambda: [
            held(),
            acquire(1, 7, "a", 3, wait=9),
            waited_for(2, 1),
            release(3, 3.5, "x", 1),
            acquire(4, 5, "b", 2),
            release(6, 6.5, "b", 2),
        ],
    ),
    "a simple lock overtakes": (
        OVERTAKEN,
        lambda: [
            held(),
            acquire(1, 7, "a", 3, wait=9),
            waited_for(2, 1),
            release(3, 3.5, "x", 1),
            op(4, 5, "simple.lock", by="b", key="L", value="v", expire=1.0, answer={"token": 2}),
        ],
    ),
    "two waiters are overtaken": (
        OVERTAKEN,
        lambda: [
            held(),
            acquire(1, 7, "a", 3, wait=9),
            acquire(1, 8, "c", 4, wait=9),
            waited_for(2, 2),
            acquire(3, 5, "b", 2, wait=9),
            release(4, 4.5, "x", 1),
            release(6, 6.5, "b", 2),
            release(7.1, 7.2, "a", 3),
        ],
    ),
    "more in a queue than asked": (
        TOO_MANY,
        lambda: [held(), timed_out(1, 8, "a", 6), waited_for(2, 2)],
    ),
    "an expired waiter is counted": (
        TOO_MANY,
        lambda: [held(), timed_out(1, 3, "a", 1), waited_for(4, 1)],
    ),
    "refused without a cause": (
        NO_CAUSE,
        lambda: [
            held(),
            release(1, 2, "x", 1),
            acquire(3, 4, "a", slug="lock-held", answer={"holders": [], "queue": 0}),
        ],
    ),
    "a wait of 0.2 s is answered after 50 s": (
        NOT_ANSWERED,
        lambda: [*writes(), held(), timed_out(1, 51, "a", 0.2)],
    ),
    "a grant comes long after the end of the wait": (
        NOT_ANSWERED,
        lambda: [*writes(), held(), acquire(1, 51, "a", 2, wait=0.2), release(49, 50, "x", 1)],
    ),
    "a wait for a decision does not end": (
        NOT_ANSWERED,
        lambda: [
            *writes(),
            op(1, 60, "transaction.read", id=1, wait=5.0, answer={"id": 1, "state": "open"}),
        ],
    ),
    "a wait is never answered, and its caller gives up": (
        NOT_ANSWERED,
        lambda: [*writes(), held(), acquire(1, 20, "a", wait=5, outcome="unknown")],
    ),
}


@pytest.mark.parametrize("name", VALID)
def test_valid_history_is_accepted(name: str) -> None:
    assert found(*VALID[name]()) == []


@pytest.mark.parametrize("name", INVALID)
def test_invalid_history_is_rejected(name: str) -> None:
    rule, scenario = INVALID[name]
    shown = [violation.operations for violation in found(*scenario()) if violation.rule == rule]
    assert shown
    assert all(1 <= len(operations) <= 4 for operations in shown)


def test_paused_client_excuses_a_late_response() -> None:
    scenario = [*writes(), held(), timed_out(1, 51, "a", 0.2)]

    def fault(at: float, what: str) -> Fault:
        return Fault(int(at * SECOND), what, 1, (), "pause-client")

    assert NOT_ANSWERED in rules(*scenario, faults=[fault(60, "begin"), fault(61, "end")])
    assert NOT_ANSWERED not in rules(*scenario, faults=[fault(0.5, "begin"), fault(50, "end")])
