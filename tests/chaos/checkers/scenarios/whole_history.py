"""Histories for the rules about revisions, counters, watches, recovery and coverage."""

from __future__ import annotations

from typing import Any

from chaos.history import Operation
from tests.chaos.checkers.histories import (
    TOO_MANY_PENDING,
    TOO_MANY_WAITERS,
    acquire,
    fault,
    history,
    holder,
    op,
    opened,
    read,
)


def final(node: str, revision: int, **more: Any) -> Operation:
    answer = {"sessions": []}
    return op(
        9, 10, "sessions.list", by="final", node=node, revision=revision, answer=answer, **more
    )


def peek(revision: int, *holders: Any, **more: Any) -> Operation:
    answer = {"holders": list(holders), "queue": 0}
    return op(8, 9, "lock.peek", name="L", revision=revision, answer=answer, **more)


def begun(begin: float, end: float | None, number: int = 0) -> Operation:
    return op(
        begin, end, "transaction.begin", participants=["a"], timeout=9.0, answer={"id": number}
    )


def keyed(begin: float, end: float | None, session: int = 0) -> Operation:
    return op(begin, end, "keyed.open", idempotency_key="k", ttl=2.0, answer={"id": session})


def granted(revision: int, token: int) -> dict[str, Any]:
    event = {"kind": "lock.granted", "path": "locks/L", "data": {"token": token}}
    return {"revision": revision, "events": [event]}


def watched(since: int, seen: int, *told: dict[str, Any], prefix: str = "locks/") -> Operation:
    answer = {"since": since, "seen": seen, "told": list(told)}
    return op(5, 6, "watch.listen", prefix=prefix, since=since, answer=answer)


def failures(count: int, slug: str) -> list[Operation]:
    return [op(2, 3, "session.open", ttl=2.0, slug=slug) for _ in range(count)]


WRITE = acquire(0, 1, "a", 1, revision=5)

VALID = {
    "the feature level never allows a kind": [WRITE, *failures(500, "upgrade-unfinished")],
    "an availability error has an old revision": [
        WRITE,
        acquire(2, 3, "b", slug="no-leader", status=503, revision=1),
    ],
    "a stale read has an old revision": [WRITE, peek(4)],
    "the nodes agree at the second attempt": [
        WRITE,
        final("n1", 6),
        *(final(node, 7) for node in ("n1", "n2", "n3")),
    ],
    "a snapshot hides the grant of a waiter whose session has ended": history(
        opened(0, 0.1, 1, ttl=1.0),
        acquire(0.2, 2, "a", session=1, wait=3.0, slug="session-gone"),
        acquire(3, 4, "b", 2),
        fresh=True,
    ),
    "a node releases the grant of a waiter that has lost access": history(
        op(0, 1, "rights.acquire", name="R", wait=3.0, slug="forbidden", status=403),
        acquire(3, 4, "b", 2),
        fresh=True,
    ),
    "an unacknowledged request takes a number late": history(
        begun(0, None), begun(1, 2, 1), begun(3, 4, 3), fresh=True
    ),
    "a wait beyond the limit on waiters takes a token": history(
        acquire(0, 1, "b", wait=5, **TOO_MANY_WAITERS), acquire(2, 3, "a", 2), fresh=True
    ),
    "a wait that a stopping node rejected takes a token": history(
        acquire(0, 1, "b", slug="not-ready", status=503, wait=5), acquire(2, 3, "a", 2), fresh=True
    ),
    "an existing cluster has gaps in its ids": [begun(0, 1, 1), begun(2, 3, 3)],
    "a grant precedes the revision of its response": [
        WRITE,
        watched(0, 5, granted(3, 1)),
        watched(4, 9),
        watched(0, 9, prefix="sessions/"),
    ],
    "a short run is overloaded for one kind of request": [WRITE, *failures(100, "overloaded")],
}

INVALID = {
    "revisions decrease": {
        "a read goes back": [WRITE, read(2, 3, lock="M", revision=4)],
        "a rejection goes back": [WRITE, acquire(2, 3, "b", slug="lock-held", revision=4)],
    },
    "revision repeated": {"two writes": [WRITE, acquire(0, 1, "b", 2, lock="M", revision=5)]},
    "revision not reached": {"min_revision is ignored": [WRITE, peek(4, min_revision=5)]},
    "two contents of a revision": {
        "a stale read differs": [WRITE, read(2, 3, holder("a", 1), revision=6), peek(6)],
    },
    "no convergence": {
        "a node lags": [WRITE, final("n1", 7), final("n2", 7), final("n3", 6)],
        "a node fails": [WRITE, final("n1", 7), final("n2", 7), final("n3", 7, slug="no-leader")],
    },
    "session id repeated": {"one id for two sessions": [opened(0, 2, 5), opened(1, 3, 5)]},
    "transaction ids decrease": {"a lower id": [begun(0, 1, 5), begun(2, 3, 4)]},
    "executed twice": {
        "a wait that a busy node has not sent": history(
            acquire(0, 1, "b", wait=5, **TOO_MANY_PENDING), acquire(2, 3, "a", 2), fresh=True
        ),
        "a skipped token": history(acquire(0, 1, "a", 2), fresh=True),
        "an acquire without a wait finds its session gone": history(
            opened(0, 0.1, 1, ttl=1.0),
            acquire(1.5, 2, "a", session=1, slug="session-gone"),
            acquire(3, 4, "b", 2),
            fresh=True,
        ),
        "the unacknowledged request came later": history(
            begun(0, 1, 1), begun(2, 3, 3), begun(4, None), fresh=True
        ),
        "two ids for one key": history(keyed(0, None), keyed(1, None), opened(8, 9, 3), fresh=True),
        "a retry with a key takes the next id": history(keyed(0, None), keyed(1, 2, 2), fresh=True),
    },
    "watch events repeated or out of order": {
        "delivered again after resuming": [watched(3, 9, granted(3, 1))],
        "delivered too early": [watched(0, 2, granted(3, 1))],
    },
    "watchers disagree": {"one misses an event": [watched(0, 9, granted(3, 1)), watched(2, 9)]},
    "grant not delivered exactly once": {"never delivered": [WRITE, watched(0, 9)]},
    "no recovery": {"the run gave up": history(WRITE, faults=[fault(70, "no-recovery", "")])},
    "nothing acknowledged": {
        "no write": [read(0, 1), acquire(1, 2, "a", slug="no-leader", status=503)],
        "one kind is always rejected": [WRITE, *failures(50, "limit-reached")],
        "one kind always times out": [WRITE, *(keyed(2, None) for _ in range(50))],
        "one kind is never served in a long run": [WRITE, *failures(500, "overloaded")],
    },
    "unexpected answer": {
        "an internal error": [WRITE, *failures(1, "internal-error")],
        "a malformed request": [WRITE, *failures(1, "malformed")],
        "an error without a slug": [WRITE, op(1, 2, "lock.read", "unknown", name="L", status=500)],
    },
}
