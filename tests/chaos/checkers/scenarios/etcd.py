"""Histories with operations at etcd's routes. The store's first write has a high version."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from chaos.history import Operation
from tests.chaos.checkers.histories import op

KEY = "store/k"
FIRST = 1 << 29
SPAN = {"key": "store/", "range_end": "store0"}


def at(revision: int, **fields: Any) -> dict[str, Any]:
    return {"header": {"revision": revision}, **fields}


def entry(value: str, revision: int) -> dict[str, Any]:
    return {"key": KEY, "value": value, "mod_revision": revision, "create_revision": FIRST}


def put(begin: float, end: float, value: str, revision: int) -> Operation:
    return op(begin, end, "etcd.put", key=KEY, value=value, answer=at(revision))


def get(begin: float, end: float, *entries: dict[str, Any]) -> Operation:
    return op(begin, end, "etcd.range", key=KEY, answer=at(FIRST + 1, kvs=list(entries)))


def replace_if(begin: float, end: float, expected: int, answer: dict[str, Any]) -> Operation:
    """Build a transaction that puts "b" if the key has the expected revision, and else reads it."""
    branches = {
        "compare": [{"key": KEY, "target": "MOD", "mod_revision": expected}],
        "success": [{"request_put": {"key": KEY, "value": "b"}}],
        "failure": [{"request_range": {"key": KEY}}],
    }
    return op(begin, end, "etcd.txn", answer=answer, **branches)


def failed(shown: dict[str, Any]) -> dict[str, Any]:
    return at(FIRST, responses=[{"response_range": at(FIRST, kvs=[shown])}])


def events(revision: int, *entries: dict[str, Any]) -> dict[str, Any]:
    return at(revision, events=[{"kv": one} for one in entries])


def watch(*messages: dict[str, Any], start: int = 1) -> Operation:
    answer = {"messages": [at(FIRST + 1, created=True), *messages]}
    return op(8, 9, "etcd.watch", **SPAN, start_revision=start, answer=answer)


A, B = entry("a", FIRST), entry("b", FIRST + 1)
PUT_A, PUT_B = put(0, 1, "a", FIRST), put(2, 3, "b", FIRST + 1)
BOTH = watch(events(FIRST + 1, A, B))
SUCCEEDED = at(FIRST + 1, succeeded=True, responses=[{"response_put": at(FIRST + 1)}])

VALID = {
    "a watch resumes from its last header": [
        PUT_A,
        PUT_B,
        get(4, 5, B),
        watch(events(FIRST, A)),
        watch(events(FIRST + 1, B), at(FIRST + 1), start=FIRST + 1),
    ],
    "a comparison fails, and then one holds": [
        PUT_A,
        replace_if(1.2, 1.8, 0, failed(A)),
        replace_if(2, 3, FIRST, SUCCEEDED),
        BOTH,
    ],
    "a comparison fails during the first write": [
        PUT_A,
        replace_if(0, 2, 0, failed(A)),
        PUT_B,
        BOTH,
    ],
    "a watch is cancelled after a compaction": [PUT_A, PUT_B, watch(at(FIRST + 1, canceled=True))],
    "etcd's routes do not show a TTL": [
        op(0, 1, "key.put", key=KEY, value="a", ttl=99, answer={"key": KEY, "version": FIRST}),
        watch(events(FIRST, A)),
    ],
}
INVALID = {
    "change of keys not delivered": {
        "a header is ahead of its events": [PUT_A, PUT_B, watch(events(FIRST + 1, A))],
    },
    "keys out of order": {
        "a header is behind its events": [PUT_A, PUT_B, watch(events(FIRST, A, B))],
    },
    "keys not linearizable": {
        "a true comparison fails": [PUT_A, replace_if(1.2, 1.8, FIRST, failed(A)), PUT_B, BOTH],
    },
    "wrong write of keys": {
        "a false comparison holds": [PUT_A, replace_if(2, 3, 0, SUCCEEDED), BOTH],
    },
    "wrong list of keys": {
        "a range is stale": [PUT_A, PUT_B, get(4, 5, A), BOTH],
        "a range misses its key": [PUT_A, PUT_B, get(4, 5), BOTH],
        "a range at a revision shows a later value": [
            PUT_A,
            PUT_B,
            replace(get(4, 5, B), arguments={**SPAN, "limit": 9, "revision": FIRST}),
            BOTH,
        ],
    },
}
