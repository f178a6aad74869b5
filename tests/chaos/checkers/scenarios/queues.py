"""Histories of lock queues. Client x holds the lock first."""

from __future__ import annotations

from typing import Any

from chaos.history import Operation
from tests.chaos.checkers.histories import (
    acquire,
    fault,
    history,
    holder,
    keyed,
    op,
    release,
    writes,
)

BUSY: dict[str, Any] = {"holders": [holder("x")], "queue": 0}
HELD = acquire(0, 0.1, "x", 1, ttl=1_000.0)
B_IS_NEXT = [HELD, acquire(3, 5, "b", 2, wait=9), release(4, 4.5, "x", 1)]
B_THEN_A = [*B_IS_NEXT, acquire(1, 7, "a", 3, wait=9), release(6, 6.5, "b", 2)]


def counted(at: float, waiters: int) -> Operation:
    """Build a read that reports the length of the queue."""
    return op(at, at + 0.1, "lock.read", name="L", answer={**BUSY, "queue": waiters})


def timed_out(begin: float, end: float, owner: str, wait: float, **more: Any) -> Operation:
    return acquire(begin, end, owner, wait=wait, slug="lock-held", answer=BUSY, **more)


VALID = {
    "a retry joins its unacknowledged queue entry": [
        *B_IS_NEXT,
        acquire(1, None, "b", wait=9),
        timed_out(2, 7, "a", 5),
    ],
    "a second request joins its holder's queue entry": [
        *B_IS_NEXT,
        timed_out(1, 4, "b", 3),
        timed_out(2, 7, "a", 5),
    ],
    "the counted waiter may be another": [
        *B_THEN_A,
        acquire(1.5, None, "c", wait=9),
        counted(2, 1),
    ],
    "the counted entry may be an earlier request of the same holder": [
        *B_THEN_A,
        acquire(0.5, None, "a", wait=2),
        counted(2, 1),
    ],
    "a retry with a key continues the wait of its first attempt": [
        HELD,
        keyed(acquire(1, None, "a", wait=4)),
        keyed(timed_out(4, 5.1, "a", 4)),
    ],
    "a waiter disconnects": [*B_IS_NEXT, acquire(1, None, "a", wait=9), counted(2, 1)],
    "an unacknowledged request may still wait": [
        HELD,
        acquire(1, None, "a", wait=1),
        counted(90, 1),
    ],
    "a delayed waiter is not counted yet": [
        *writes(0, 10),
        HELD,
        timed_out(1, 9, "a", 6),
        counted(2.9, 0),
    ],
    "an uncommitted waiter is not counted": [HELD, timed_out(1, 9, "a", 6), counted(4, 0)],
    "a later waiter is served when a wait may have ended": [
        HELD,
        timed_out(1, 7.1, "a", 6),
        acquire(3, 6.95, "b", 2, wait=9),
        release(6.8, 6.9, "x", 1),
    ],
    "a wait outlasts the time without a leader": [
        *writes(0, 10),
        *writes(30, 35),
        HELD,
        timed_out(9, 31, "a", 5),
    ],
    "the waiter's node is cut off": [*writes(), HELD, timed_out(1, 29, "a", 5, node="n2")],
    "a paused client reads its timeout late": history(
        *writes(),
        HELD,
        timed_out(1, 29, "a", 0.2),
        faults=[fault(0.5, "begin", "pause-client"), fault(28, "end", "pause-client")],
    ),
}

INVALID = {
    "not first come first served": {
        "a counted waiter is overtaken": [*B_THEN_A, counted(2, 1)],
        "a request with a key overtakes a waiter": [
            HELD,
            timed_out(1, 11.1, "a", 10),
            keyed(acquire(3, 5, "b", 2, wait=9)),
            release(4, 4.5, "x", 1),
        ],
        "an overtaken waiter times out": [*B_IS_NEXT, timed_out(1, 11.1, "a", 10)],
        "a long expired queue entry cannot be joined": [
            HELD,
            acquire(1, None, "b", wait=5),
            timed_out(301, 311.1, "a", 10),
            acquire(303, 305, "b", 2, wait=9),
            release(304, 304.5, "x", 1),
        ],
    },
    "wait cut short": {"a wait of 6 s ends after 2 s": [HELD, timed_out(1, 3, "a", 6)]},
    "queue too short": {
        "a waiter is not counted": [*writes(0, 10), HELD, timed_out(1, 7.1, "a", 6), counted(4, 0)],
    },
    "queue too long": {"an ended wait is counted": [HELD, timed_out(1, 3, "a", 1), counted(4, 1)]},
    "refused without a cause": {
        "rejected in favour of an empty queue": [
            HELD,
            acquire(3, 4, "a", slug="lock-held", answer={**BUSY, "reason": "queued"}),
        ],
    },
    "wait not timed out": {
        "a wait of 0.2 s takes 28 s": [*writes(), HELD, timed_out(1, 29, "a", 0.2)],
        "a wait for a decision takes 28 s": [
            *writes(),
            op(1, 29, "transaction.read", id=1, wait=5.0, answer={"state": "open"}),
        ],
    },
}
