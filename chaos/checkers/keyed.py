"""Checker for idempotency keys: a request runs once and retries get the same response.

- After a success, a retry returns the same session, transaction or grant. It may only be rejected
  because the grant has ended.
- A retry is never rejected because of an earlier attempt's grant, whether that is still held or was
  released for lack of a recipient.
- A holder can release its lock, however many attempts that takes.

`counters` detects duplicates that no response reveals.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from chaos.checkers.violation import Violation, shown
from chaos.history import SECOND, History, Operation

MADE = {"keyed.open": "id", "keyed.begin": "id", "keyed.acquire": "token", "keyed.release": "token"}
"""Response field that identifies the result of each operation kind."""
SURELY = 0.5
"""Fraction of its TTL that a grant lasts even with faulty clocks."""
_REFUSALS = frozenset(("lock-held", "already-held", "not-holder"))


def judge(history: History) -> Iterator[Violation]:
    keys: dict[str, list[Operation]] = defaultdict(list)
    for item in history.of(*MADE):
        keys[str(item.arguments["idempotency_key"])].append(item)
    grants = {item.answer.get("token"): item for item in history.of("keyed.acquire") if item.ok}
    for name, asked in keys.items():
        asked.sort(key=lambda item: item.begin)
        yield from _same(name, asked)
        yield from _own(name, asked)
        yield from _given_back(name, asked, grants)


def _same(name: str, asked: list[Operation]) -> Iterator[Violation]:
    first: Operation | None = None
    for item in asked:
        if first is None:
            first = item if item.ok else None
            continue
        if item.begin < first.end:
            continue
        field = MADE[item.kind]
        if item.ok and item.answer.get(field) != first.answer.get(field):
            text = (
                f"{item.kind} under key {name} returned {field} {first.answer.get(field)}, and"
                f" then {item.answer.get(field)}"
            )
            yield Violation("different response for one key", text, shown(first, item))
        elif item.slug in _REFUSALS:
            text = f"{item.kind} under key {name} succeeded and was then rejected: {item.slug}"
            yield Violation("different response for one key", text, shown(first, item))


def _own(name: str, asked: list[Operation]) -> Iterator[Violation]:
    for item in asked:
        if item.slug == "already-held":
            text = f"an attempt under key {name} conflicts with an earlier attempt's grant"
            yield Violation("refused by its own attempt", text, shown(*asked[:3], item))
        elif item.slug == "grant-over" and not any(other.ok for other in asked):
            lived = float(item.arguments["ttl"]) * SURELY * SECOND
            if item.end - asked[0].begin < lived:
                text = f"a retry with key {name} was rejected because of an undelivered grant"
                yield Violation("refused by its own attempt", text, shown(*asked[:3], item))


def _given_back(
    name: str, asked: list[Operation], grants: dict[object, Operation]
) -> Iterator[Violation]:
    for item in asked:
        taken = grants.get(item.arguments.get("token"))
        if item.kind != "keyed.release" or item.slug != "not-holder" or taken is None:
            continue
        lived = float(taken.arguments["ttl"]) * SURELY * SECOND
        if item.end - taken.begin < lived:
            text = f"token {item.arguments['token']} was granted, but its release was rejected"
            yield Violation("grant lost", text, shown(taken, *asked[:3], item))
