"""Histories for the rules about keys. All have one key, and a store that starts at version 1."""

from __future__ import annotations

from typing import Any

from chaos.history import Operation
from tests.chaos.checkers.histories import acquire, closed, op, opened, release, writes

KEY = "store/k"
GUARD = {"lock": "L", "token": 1}
TTL = {"expires_in": 1.0}


def put(begin: float, end: float | None, value: str, version: int = 0, **more: Any) -> Operation:
    answer = more.pop("answer", {"key": KEY, "version": version})
    return op(begin, end, "key.put", key=KEY, value=value, answer=answer, **more)


def shown(value: str, version: int, **more: Any) -> dict[str, Any]:
    return {"key": KEY, "value": value, "version": version, "created": 2, **more}


def deleted(version: int) -> dict[str, Any]:
    return {"key": KEY, "version": version, "deleted": True}


def get(begin: float, end: float, entry: dict[str, Any]) -> Operation:
    return op(begin, end, "key.read", key=KEY, answer=entry)


def listed(begin: float, end: float, version: int, *entries: dict[str, Any]) -> Operation:
    answer = {"keys": list(entries), "version": version, "next": None}
    return op(begin, end, "keys.list", prefix="store/", limit=9, answer=answer)


def watch(*received: Any, begin: float = 0, end: float = 9, since: int = 1) -> Operation:
    """Build a resumed watch from changes, and from marks such as ("current", 2)."""
    messages = []
    for one in (("start", since), *received):
        kind, version = one if isinstance(one, tuple) else ("", one["version"])
        data = {"version": version} if kind else {"version": version, "changes": [one]}
        messages.append({"event": kind, "id": f"c:{version}", "data": data})
    given = {"prefix": "store/", "last_event_id": f"c:{since}"}
    return op(begin, end, "keys.watch", answer={"messages": messages}, **given)


A, B = shown("a", 2), shown("b", 3)
PUT_A, PUT_B = put(0, 1, "a", 2), put(2, 3, "b", 3)
EPHEMERAL = [opened(0, 0.5, 1), put(0.6, 1, "a", 2, session=1)]

VALID = {
    "a put with an unknown outcome takes effect after a later one": [
        put(0, None, "b"),
        put(2, 3, "a", 2),
        get(4, 5, A),
        watch(A, B),
    ],
    "a retry returns the version of its first attempt": [
        put(0, None, "a", idempotency_key="i"),
        PUT_B,
        put(4, 5, "a", 2, idempotency_key="i"),
        watch(A, B),
    ],
    "a resync hides a put": [PUT_A, PUT_B, get(4, 5, B), watch(("resync", 2), B)],
    "a guarded put overlaps the release": [
        acquire(0, 1, "a", 1),
        put(2, 5, "a", 2, guards=[GUARD]),
        release(3, 4, "a", 1),
    ],
}

INVALID = {
    "versions decrease": {
        "a watch is current without an earlier put": [PUT_A, watch(("current", 1), begin=2)],
    },
    "keys not linearizable": {
        "a read returns an overwritten value": [PUT_A, PUT_B, get(4, 5, A), watch(A, B)],
        "a condition fails although it holds": [
            PUT_A,
            put(2, 3, "x", if_version=2, slug="precondition-failed"),
            put(4, 5, "b", 3),
            watch(A, B),
        ],
    },
    "wrong list of keys": {
        "a key is missing": [PUT_A, listed(2, 3, 2), watch(A)],
        "an acknowledged version is unknown": [
            PUT_A,
            op(2, 3, "keys.list", prefix="store/", limit=9, version=2, slug="unknown-version"),
        ],
    },
    "watches of keys differ": {"one skips a version": [PUT_A, PUT_B, watch(A, B), watch(B)]},
    "change of keys not delivered": {"the only watch skips a version": [PUT_A, PUT_B, watch(B)]},
    "change of keys without a cause": {
        "a rejected put takes effect": [put(0, 1, "a", slug="overloaded"), watch(A)],
        "a put takes effect twice": [put(0, None, "a"), watch(A, shown("a", 3))],
        "a key ends before its TTL": [put(0, 1, "a", 2, ttl=20.0), watch(A | TTL, deleted(3))],
        "a key ends before its session": [*EPHEMERAL, watch(A | {"session": 1}, deleted(3))],
    },
    "key ended too late": {
        "its session is closed": [*EPHEMERAL, closed(2, 3, 1), get(4, 5, A | {"session": 1})],
        "its TTL is long over": [put(0, 1, "a", 2, ttl=1.0), *writes(), get(20, 21, A | TTL)],
    },
    "write past a guard": {
        "the lock was released": [
            acquire(0, 1, "a", 1),
            release(2, 3, "a", 1),
            put(4, None, "a", guards=[GUARD]),
            watch(A),
        ],
        "the next holder has written": [
            put(0, 1, "a", 2, guards=[GUARD | {"token": 2}]),
            put(0, 3, "b", 3, guards=[GUARD]),
        ],
    },
    "write rejected by a valid guard": {
        "the lease is running": [
            acquire(0, 1, "a", 1),
            put(2, 3, "a", guards=[GUARD], slug="guard-failed", answer={"guard": GUARD}),
        ],
    },
}
