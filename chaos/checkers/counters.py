"""Checks that ids increase, and that their gaps reveal no request that was executed twice.

The cluster has one counter each for grants, transactions (including prepares of the simple
protocol) and sessions. A number that appears in no response must belong to a request with an
unknown outcome. If more numbers are missing than such requests were sent, one ran twice. This only
holds for a cluster created at the start of the history.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from typing import Any

from chaos.checkers.common.order import Observation, check_increasing
from chaos.checkers.common.responses import may_have_held
from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation

KEY = "idempotency_key"
FRESH = "fresh"
"""Key in `History.run`; true if the cluster was new."""
RANDOM_BASE = 10**12
"""Ids from here on follow a cluster's random base, so gaps count only from the lowest one seen."""

COUNTERS = {
    "token": {
        "lock.acquire": "token",
        "sharing.acquire": "token",
        "sharing.acquire-all": "tokens",
        "election.campaign": "token",
        "simple.lock": "token",
        "keyed.acquire": "token",
        "rights.acquire": "token",
        "run.claim": "run.token",
        "run.step": "next.token",
    },
    "transaction id": {
        "transaction.begin": "id",
        "simple.prepare": "transaction",
        "saga.begin": "id",
        "run.begin": "id",
        "keyed.begin": "id",
        "rights.transact": "id",
    },
    "session id": {"session.open": "id", "keyed.open": "id"},
}
"""Counter → operation kind that increments it → response field with the number or numbers.
A dot selects a field of a field."""


def check(history: History) -> Iterator[Violation]:
    for what, kind in (("session id", "session.open"), ("transaction id", "transaction.begin")):
        created = [
            Observation(item, item.answer["id"], True) for item in history.of(kind) if item.ok
        ]
        yield from check_increasing(what, created)
    if history.run.get(FRESH):
        yield from _gaps(history)


def _gaps(history: History) -> Iterator[Violation]:
    """Check that an unacknowledged request can account for every missing number."""
    for counter, kinds in COUNTERS.items():
        created: dict[int, Operation] = {}
        unacked: list[Operation] = []
        for item in history.of(*kinds):
            value: Any = item.answer
            for field in kinds[item.kind].split("."):
                value = (value or {}).get(field)
            for number in value.values() if isinstance(value, dict) else (value,):
                if item.ok and isinstance(number, int):
                    created.setdefault(number, item)
            if not item.ok and may_have_held(item):
                unacked += [item] * len(item.arguments.get("names", "1"))
        yield from _missing(counter, created, _once_per_key(created, unacked))


def _once_per_key(created: dict[int, Operation], unacked: list[Operation]) -> list[Operation]:
    """Return the unacknowledged requests that may each have consumed a number.

    All attempts with one idempotency key consume one number together. Acquires are the exception:
    the node may have released an earlier attempt's grant.
    """
    settled = {item.arguments.get(KEY) for item in created.values()}
    left = []
    for item in unacked:
        key = item.arguments.get(KEY)
        if key is not None and item.kind != "keyed.acquire":
            if key in settled:
                continue
            settled.add(key)
        left.append(item)
    return left


def _missing(
    counter: str, created: dict[int, Operation], unacked: list[Operation]
) -> Iterator[Violation]:
    begins = [item.begin for item in unacked]
    lowest = min(created, default=0)
    first = lowest if lowest >= RANDOM_BASE else 1
    for expected, (number, item) in enumerate(sorted(created.items()), first):
        missing = number - expected
        sent = bisect_left(begins, item.end)
        if missing > sent:
            text = (
                f"at {counter} {number} {missing} numbers appear in no response, but only"
                f" {sent} requests can account for them: a request was executed twice"
            )
            yield Violation("executed twice", text, evidence(item))
            return
