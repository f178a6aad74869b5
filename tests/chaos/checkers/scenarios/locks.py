"""Histories of exclusive locks, shared locks and the locks of the client library."""

from __future__ import annotations

from typing import Any

from chaos.history import Operation
from tests.chaos.checkers.histories import (
    TOO_MANY_PENDING,
    TOO_MANY_WAITERS,
    acquire,
    check,
    closed,
    fault,
    history,
    holder,
    keyed,
    op,
    opened,
    read,
    refresh,
    refused,
    release,
    writes,
)


def listed(begin: float, end: float, *locks: dict[str, Any], **more: Any) -> Operation:
    answer = {"locks": list(locks), "next": more.pop("next", None)}
    return op(begin, end, "locks.list", answer=answer, **more)


def simple(begin: float, end: float | None, value: str, token: int) -> Operation:
    return op(begin, end, "simple.lock", key="L", value=value, expire=9.0, answer={"token": token})


def sharing(begin: float, end: float | None, verb: str, answer: Any, **more: Any) -> Operation:
    return op(begin, end, f"sharing.{verb}", name="sharing/1", answer=answer, **more)


def share(begin: float, token: int, **options: Any) -> Operation:
    """Build a ten-second grant of a shared lock or semaphore."""
    return sharing(begin, begin + 0.5, "acquire", {"token": token, "expires_in": 10.0}, **options)


def library_holds(begin: float, end: float, token: int) -> Operation:
    return op(begin, end, "native.hold", name="native/1", token=token)


HELD = acquire(0, 1, "a", 1)
EARLY_EXPIRY = [acquire(0, 0.1, "a", 1, ttl=2), check(1.6, 1.7, 1, False)]
LATE_RELEASE = [acquire(0, 1, "a", 1, ttl=900), release(1, None, "a", 1), *writes()]
REENTERED = [
    share(0, 1),
    sharing(1, 2, "acquire", {"token": 1, "expires_in": 9.0, "count": 2}),
    sharing(2, 3, "release", {"count": 1}, token=1),
]

VALID = {
    "a keyed wait with an unknown outcome is granted after a restart": [
        *writes(0, 1),
        keyed(acquire(0, None, "a", wait=4, lock="K")),
        listed(8, 9, {"name": "K", "holders": [holder("a", 7)], "queue": 0}, next="K"),
    ],
    "keyed retries replay a grant and a release": [
        keyed(acquire(0, None, "a")),
        read(0.5, 0.6, holder("a", 1)),
        keyed(acquire(1, 2, "a", 1)),
        keyed(release(3, None, "a", 1)),
        keyed(acquire(4, 5, "b", 2)),
        keyed(release(6, 7, "a", 1)),
        keyed(acquire(8, 9, "b", 2)),
    ],
    "a keyed acquire runs again after its undelivered grant was released": [
        keyed(acquire(0, None, "a")),
        read(1, 2, holder("a", 1)),
        acquire(3, 4, "b", 2),
        keyed(refused(5, 6, "a", holder("b"))),
        release(7, 8, "b", 2),
        keyed(acquire(9, 10, "a", 3)),
    ],
    "the lease of a replayed grant counts from the first attempt": [
        keyed(acquire(0, None, "a")),
        keyed(acquire(8, 9, "a", 1)),
        acquire(11, 12, "b", 2),
        keyed(release(12, 13, "a", 1, slug="not-holder")),
    ],
    "a killed process of the client library still holds a listed lock": [
        listed(0, 1, {"name": "native/1", "holders": [holder("host:7", 3)]}),
        acquire(2, 3, "a", 1),
    ],
    "a partial listing says nothing about other locks": [
        HELD,
        listed(1, 2, next="K"),
        listed(1, 2, after="M"),
    ],
    "a free lock is reserved for a waiter that then times out": [
        acquire(0, 1, "a", 1, ttl=1),
        refused(1, 2.5, "b", wait=1),
        refused(1.5, 2.4, "c"),
    ],
    "a wait that a stopping node rejected may have been granted": [
        acquire(0, 1, "a", slug="not-ready", status=503, wait=5),
        refused(0.5, 0.9, "c", holder("a")),
        acquire(2, 3, "b", 2),
    ],
    "a wait beyond the limit on waiters may have been granted": [
        acquire(0, 1, "a", wait=5, **TOO_MANY_WAITERS),
        read(0.5, 0.9, holder("a", 1)),
        acquire(2, 3, "b", 2),
    ],
    "a refresh with an unknown outcome shortens the lease": [
        HELD,
        refresh(1, None, "a", 1, ttl=1),
        read(3, 4),
    ],
    "a retry reports a later revision": [
        acquire(0, 5, "a", 1, revision=9),
        read(1, 2, holder("a", 1), revision=4),
    ],
    "a request without a TTL inherits the lease of its queue entry": [
        opened(0, 0.5, 5),
        acquire(0.6, None, "a", ttl=1, wait=5, session=5),
        acquire(1, 2, "a", 1, ttl=None, got=1, session=5),
        acquire(3.5, 4, "b", 2),
    ],
    "an unacknowledged grant is released despite a refresh": [
        acquire(0, None, "a", ttl=100),
        acquire(1, 2, "a", slug="already-held", answer={"grant": holder("a", 1)}),
        refresh(2, 3, "a", 1, ttl=100),
        acquire(4, 5, "b", 2),
    ],
    "two waits of one holder share a grant": [
        acquire(0, 3, "a", 1, wait=5),
        acquire(1, 3.1, "a", 1, wait=5),
    ],
    "a clock jump shortens a lease": history(*EARLY_EXPIRY, faults=[fault(1, "begin", "leap")]),
    "unbounded clock errors void leases": history(*EARLY_EXPIRY, clocks_honest=False),
    "an unknown outcome takes effect after a long fault": history(
        *LATE_RELEASE,
        read(25, 26, holder("a", 1)),
        read(27, 28),
        faults=[fault(5, "begin", "halves"), fault(20, "end", "halves")],
    ),
    "a forced release with an unknown outcome ends a later grant": [
        sharing(0, None, "force", {}),
        share(1, 1),
        share(2, 2),
    ],
    "a reentrant grant ends with its last release": [
        *REENTERED,
        sharing(3, 4, "release", {}, token=1),
        share(4, 2),
    ],
    "a paused client still believes that it holds a lock": history(
        HELD,
        library_holds(1, 5, 1),
        library_holds(4, 6, 2),
        faults=[fault(2, "begin", "pause-client"), fault(5, "end", "pause-client")],
    ),
}

INVALID = {
    "not linearizable": {
        "a wait that a busy node has not sent holds the lock": [
            acquire(0, 1, "a", wait=5, **TOO_MANY_PENDING),
            read(0.5, 0.9, holder("a", 1)),
        ],
        "a rejected acquire without a wait holds the lock": [
            acquire(0, 1, "a", **TOO_MANY_WAITERS),
            read(0.5, 0.9, holder("a", 1)),
        ],
        "a grant is repeated after any of its responses": [
            acquire(0, 1, "a", 1),
            acquire(0.5, 10, "a", 1),
            acquire(2, 3, "a", 1),
        ],
        "two holders": [HELD, acquire(2, 3, "b", 2)],
        "two holders after a refresh": [
            acquire(0, 1, "a", 1, ttl=2),
            refresh(1.5, 1.7, "a", 1),
            acquire(2.5, 2.7, "b", 2),
        ],
        "two holders with keys": [keyed(HELD), keyed(acquire(2, 3, "b", 2))],
        "a second holder through the simple protocol": [HELD, simple(2, 3, "v", 2)],
        "unlocked by another value": [
            simple(0, 1, "v", 1),
            op(2, 3, "simple.unlock", key="L", value="w"),
        ],
        "granted to its holder again": [HELD, acquire(2, 3, "a", 1)],
        "a lower token": [acquire(0, 1, "a", 7), release(2, 3, "a", 7), acquire(4, 5, "b", 6)],
        "refused without a holder or waiter": [HELD, release(2, 3, "a", 1), refused(4, 5, "b")],
        "refused to its holder": [HELD, refused(2, 3, "a", holder("a"))],
        "already held by another owner": [
            HELD,
            acquire(2, 3, "b", slug="already-held", answer={"grant": holder("a", 1)}),
        ],
        "two holders in one response": [HELD, read(2, 3, holder("a", 1), holder("b", 2))],
        "missing from a listing": [HELD, listed(2, 3)],
        "held after its session was closed": [
            opened(0, 1, 5),
            acquire(1, 2, "a", 1, ttl=None, session=5),
            closed(2, 3, 5),
            check(4, 5, 1, True),
        ],
        "lost while its session lives": [
            opened(0, 1, 5),
            acquire(1, 2, "a", 1, ttl=None, session=5),
            acquire(6, 7, "b", 2),
        ],
        "one unacknowledged request explains two grants": [
            acquire(0, None, "a"),
            read(1, 2, holder("a", 1)),
            read(3, 4),
            read(5, 6, holder("a", 2)),
        ],
        "an unknown outcome takes effect after a long calm": [
            *LATE_RELEASE,
            *(read(20 + step / 20, 20.01 + step / 20, holder("a", 1)) for step in range(70)),
            read(27, 28),
        ],
        "a change of clock rate excuses no early expiry": history(
            *EARLY_EXPIRY, faults=[fault(1, "begin", "clock-fast")]
        ),
    },
    "not in the order of revisions": {
        "free at a later revision": [acquire(0, 9, "a", 1, revision=5), read(0, 9, revision=7)],
    },
    "different response for one key": {
        "a retry gets another grant": [keyed(HELD), keyed(acquire(2, 3, "a", 2))],
        "a retry of a success is rejected": [keyed(HELD), keyed(refused(2, 3, "a"))],
    },
    "refused by its own attempt": {
        "a retry conflicts with its first attempt": [
            keyed(acquire(0, None, "a")),
            keyed(acquire(1, 2, "a", slug="already-held")),
        ],
    },
    "capacity exceeded": {
        "a writer beside a reader": [share(0, 1, mode="shared"), share(1, 2)],
        "too many permits": [share(0, 1, limit=3, permits=2), share(1, 2, limit=3, permits=2)],
        "a reentrant grant ends with its first release": [*REENTERED, share(4, 2)],
        "a forced release that ended nothing": [
            share(0, 1),
            sharing(1, 2, "force", {"tokens": []}),
            share(3, 2),
        ],
        "one of several locks is granted again": [
            op(
                0,
                1,
                "sharing.acquire-all",
                names=["sharing/1", "sharing/2"],
                answer={"tokens": {"sharing/1": 1, "sharing/2": 2}, "expires_in": 9.0},
            ),
            share(2, 3),
        ],
    },
    "tokens decrease": {"of readers": [share(0, 2, mode="shared"), share(1, 1, mode="shared")]},
    "token repeated": {"for readers": [share(0, 1, mode="shared"), share(0, 1, mode="shared")]},
    "grant lost": {"a reader is missing": [share(0, 1), sharing(1, 2, "read", {"holders": []})]},
    "two holders in the client library": {
        "overlapping holds": [library_holds(1, 5, 1), library_holds(4, 6, 2)],
    },
}
