"""Checks that revisions never decrease, each has one state, and all nodes converge."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import msgspec

from chaos.checkers.common.order import Observation, check_increasing
from chaos.checkers.common.responses import READS, STALE_READS, is_empty_wait
from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation
from raftcoord.errors import ERRORS

FINAL = "final"
"""Name of the client that reads everything from every node after the workload."""

ENTRIES_OF_THEIR_OWN = frozenset(
    ("session.open", "transaction.begin", "simple.lock", "simple.prepare")
)
"""Writes that always create a log entry, as do acquires without a wait."""
VOLATILE = frozenset(
    (
        "age",
        "ago",
        "expires_in",
        "next_in",
        "pause",
        "retry_after",
        "elected_ago",
        "ended_ago",
        "value_ago",
        "claimed_ago",
        "held_for",
        "opens_in",
    )
)
"""Fields that may be computed at response time."""

_WHEN = frozenset(("wait", "min_revision"))
"""Arguments that affect when a read returns, but not its content."""

_to_json = msgspec.json.Encoder(order="deterministic").encode


def check(history: History) -> Iterator[Violation]:
    yield from _revisions(history)
    yield from _reached(history)
    yield from _one_content(history)
    yield from _converged(history)


def _evaluated(item: Operation) -> bool:
    """Return whether the response depends on the state, unlike HTTP or availability errors."""
    if item.revision is None or is_empty_wait(item):
        return False
    error = ERRORS.get(item.slug or "")
    return item.ok or (error is not None and error.blame == "state")


def _revisions(history: History) -> Iterator[Violation]:
    seen = [
        Observation(item, item.revision, created=item.ok and appends(item))
        for item in history.operations
        if item.revision is not None and item.kind not in STALE_READS and _evaluated(item)
    ]
    return check_increasing("revision", seen)


def _reached(history: History) -> Iterator[Violation]:
    for item in history.operations:
        wanted = item.arguments.get("min_revision")
        if wanted and item.ok and item.revision is not None and item.revision < wanted:
            text = f"revision {wanted} was required, but the response has {item.revision}"
            yield Violation("revision not reached", text, evidence(item))


def appends(item: Operation) -> bool:
    """Return whether the operation has its own log entry if acknowledged."""
    if item.kind in ("lock.acquire", "sharing.acquire", "sharing.acquire-all", "election.campaign"):
        return not item.arguments.get("wait")
    return item.kind in ENTRIES_OF_THEIR_OWN


def _one_content(history: History) -> Iterator[Violation]:
    contents: dict[tuple[bytes, int], tuple[Operation, bytes]] = {}
    for item in history.operations:
        if item.kind not in READS or not item.ok or item.revision is None:
            continue
        content = _to_json(_without_volatile(item.answer))
        first, expected = contents.setdefault((_query(item), item.revision), (item, content))
        if content != expected:
            text = f"{item.kind} has two different responses at revision {item.revision}"
            yield Violation("two contents of a revision", text, evidence(first, item))


def _query(item: Operation) -> bytes:
    arguments = {key: value for key, value in item.arguments.items() if key not in _WHEN}
    return _to_json([STALE_READS.get(item.kind, item.kind), arguments])


def _without_volatile(value: Any) -> Any:
    if isinstance(value, dict):
        return {
            key: _without_volatile(inner) for key, inner in value.items() if key not in VOLATILE
        }
    if isinstance(value, list):
        return [_without_volatile(inner) for inner in value]
    return value


def _converged(history: History) -> Iterator[Violation]:
    """Check that all nodes served each final read at a common revision.

    `_one_content` checks that these responses are equal.
    """
    answers: dict[bytes, dict[int, set[str]]] = defaultdict(lambda: defaultdict(set))
    examples: dict[bytes, list[Operation]] = defaultdict(list)
    for item in history.operations:
        if item.client == FINAL and item.kind in READS:
            query = _query(item)
            examples[query].append(item)
            if item.ok and item.revision is not None:
                answers[query][item.revision].add(item.node)
    for query, reads in examples.items():
        if not any(nodes >= set(history.nodes) for nodes in answers[query].values()):
            text = f"not all nodes answered {reads[-1].kind} at the same revision in the end"
            yield Violation("no convergence", text, evidence(*reads[-3:]))
