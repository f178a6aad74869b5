"""Checker for watches: every change is delivered once and in order, also across nodes.

Each watch response covers the revisions after `since` up to `seen`.

- Revisions increase within that interval.
- Watchers that cover the same revision see the same events under their common prefix.
- A grant happens after all responses that precede its request, and no later than its own response.
  A watcher that covers this range receives it exactly once.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation

Change = tuple[str, str, str]
"""Kind, path, and the data as text."""


@dataclass(frozen=True)
class WatchInterval:
    """Events that one watch received for the revisions after `since` up to `seen`."""

    operation: Operation
    prefix: str
    since: int
    seen: int
    revisions: list[int]
    changes: dict[int, tuple[Change, ...]]


def check(history: History) -> Iterator[Violation]:
    intervals = [_interval(item) for item in history.of("watch.listen") if "told" in item.answer]
    for interval in intervals:
        yield from _in_order(interval)
    yield from _all_the_same(intervals)
    yield from _grants(history, intervals)


def _interval(operation: Operation) -> WatchInterval:
    answer = operation.answer
    delivered = [(item["revision"], item["events"]) for item in answer["told"]]
    changes = {revision: tuple(map(_change, events)) for revision, events in delivered}
    prefix = operation.arguments.get("prefix", "")
    revisions = [revision for revision, _ in delivered]
    return WatchInterval(operation, prefix, answer["since"], answer["seen"], revisions, changes)


def _change(event: dict[str, Any]) -> Change:
    return event["kind"], event["path"], str(sorted(event["data"].items()))


def _in_order(interval: WatchInterval) -> Iterator[Violation]:
    requested = interval.operation.arguments.get("since", 0)
    steps = [interval.since, *interval.revisions]
    grow = all(before < after for before, after in pairwise(steps))
    # A watch may report a later start than requested if it received the full state again.
    if not grow or steps[-1] > interval.seen or interval.since < requested:
        yield Violation(
            "watch events repeated or out of order",
            f"a watch since {requested} delivered {steps} and ended at {interval.seen}",
            evidence(interval.operation),
        )


def _all_the_same(intervals: list[WatchInterval]) -> Iterator[Violation]:
    known: dict[int, dict[str, tuple[Change, ...]]] = defaultdict(dict)
    first: dict[tuple[int, str], Operation] = {}
    for interval in intervals:
        for revision, changes in interval.changes.items():
            for path in {change[1] for change in changes}:
                of_path = tuple(change for change in changes if change[1] == path)
                known[revision].setdefault(path, of_path)
                first.setdefault((revision, path), interval.operation)
    revisions = sorted(known)
    for interval in intervals:
        start, end = bisect_right(revisions, interval.since), bisect_right(revisions, interval.seen)
        for revision in revisions[start:end]:
            for path, changes in known[revision].items():
                mine = interval.changes.get(revision, ())
                if path.startswith(interval.prefix) and changes != tuple(
                    change for change in mine if change[1] == path
                ):
                    yield Violation(
                        "watchers disagree",
                        f"{path} at revision {revision} differs between watchers",
                        evidence(first[revision, path], interval.operation),
                    )


def _grants(history: History, intervals: list[WatchInterval]) -> Iterator[Violation]:
    ended = sorted(
        (item.end, item.revision)
        for item in history.operations
        if item.ok and item.revision is not None and item.kind != "watch.listen"
    )
    times, highest, so_far = [end for end, _ in ended], [0], 0
    for _, revision in ended:
        so_far = max(so_far, revision)
        highest.append(so_far)
    for item in history.operations:
        if item.kind != "lock.acquire" or not item.ok or item.revision is None:
            continue
        before = highest[bisect_left(times, item.begin)]
        path, token = f"locks/{item.arguments['name']}", f"('token', {item.answer['token']})"
        for interval in intervals:
            if (
                not path.startswith(interval.prefix)
                or interval.since > before
                or interval.seen < item.revision
            ):
                continue
            delivered = sum(
                change[:2] == ("lock.granted", path) and token in change[2]
                for changes in interval.changes.values()
                for change in changes
            )
            if delivered != 1:
                yield Violation(
                    "grant not delivered exactly once",
                    f"{path}, token {item.answer['token']}: delivered {delivered} times",
                    evidence(item, interval.operation),
                )
