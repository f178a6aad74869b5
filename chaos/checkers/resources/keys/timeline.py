"""The changes and the state of the keys at each version, and the rules for watches.

Watches of `ROOT` show all changes within the versions that they cover. The state is known from a
complete list on, for as long as those watches leave no gap. Elsewhere, every response is accepted.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Any, NamedTuple

from chaos.checkers.violation import Violation, evidence
from chaos.history import Operation

ROOT = "store/"
"""Prefix of the checked keys, after the run's own prefix."""


class Row(NamedTuple):
    """State of a key."""

    value: Any
    version: int
    created: int
    session: int | None
    has_ttl: bool


State = dict[str, Row]
Changes = list[tuple[str, Row | None]]
"""Keys with their new state, in order; None for a deletion."""


def row_of(shown: dict[str, Any]) -> Row:
    """Return the state of a key in a response."""
    has_ttl = "expires_in" in shown
    return Row(shown["value"], shown["version"], shown["created"], shown.get("session"), has_ttl)


def version_in(event_id: str) -> int:
    """Return the version in the id of a watch's message."""
    return int(event_id.rpartition(":")[2])


@dataclass
class _Interval:
    """The changes that one watch received for the versions after `since`, up to `seen`."""

    watch: Operation
    since: int
    seen: int
    changes: dict[int, Changes] = field(default_factory=dict)


class Timeline:
    """The changes and states that the watches and lists of a history show.

    Args:
        operations: the operations on keys.

    Attributes:
        changes: version → its changes.
        witnesses: version → the watch that delivered it first.
        violations: messages that are out of order, and watches that differ.
    """

    def __init__(self, operations: list[Operation]) -> None:
        self.changes: dict[int, Changes] = {}
        self.witnesses: dict[int, Operation] = {}
        self.violations: list[Violation] = []
        watches = [item for item in operations if item.kind == "keys.watch" and item.ok]
        watches.sort(key=lambda item: item.end)
        intervals = [interval for watch in watches for interval in self._intervals(watch)]
        whole = [one for one in intervals if one.watch.arguments["prefix"].endswith(ROOT)]
        for interval in whole:
            for version, changes in interval.changes.items():
                self.changes.setdefault(version, changes)
                self.witnesses.setdefault(version, interval.watch)
        self._versions = sorted(self.changes)
        whole.sort(key=lambda one: one.since)
        self._starts = [one.since for one in whole]
        self._ends = list(accumulate((one.seen for one in whole), max))
        for interval in intervals:
            self.violations += self._compare(interval)
        self._known: list[tuple[int, int, State]] = []  # first version, last version, state
        for version, state in sorted(_complete_lists(operations).items()):
            if self.state(version) is None:
                self._replay(version, state)

    def covers(self, version: int) -> bool:
        """Return whether the changes of a version are known; it may have none below `ROOT`."""
        return self._covered_until(version - 1) >= version

    def state(self, version: int) -> State | None:
        """Return the keys at a version, or None if they are unknown."""
        at = bisect_right(self._known, version, key=lambda known: known[0]) - 1
        return self._known[at][2] if at >= 0 and version <= self._known[at][1] else None

    def distinct(self, versions: range) -> Iterator[int]:
        """Yield the first of the versions with each state. The first write may skip 2^30."""
        version = versions.start
        while version < versions.stop:
            yield version
            at = bisect_right(self._known, version, key=lambda known: known[0]) - 1
            version = 1 + max(version, self._known[at][1] if at >= 0 else 0)

    def _covered_until(self, version: int) -> int:
        """Return the end of the longest interval that contains a version, or that version."""
        at = bisect_right(self._starts, version) - 1
        return max(version, self._ends[at]) if at >= 0 else version

    def _between(self, since: int, seen: int) -> list[int]:
        versions = self._versions
        return versions[bisect_left(versions, since + 1) : bisect_right(versions, seen)]

    def _intervals(self, watch: Operation) -> Iterator[_Interval]:
        """Divide a watch at each `resync`, and check the order of its messages."""
        last_id, interval = watch.arguments.get("last_event_id"), None
        seen = None if last_id is None else version_in(last_id)
        for message in watch.answer["messages"]:
            kind, version, data = message["event"], version_in(message["id"]), message["data"]
            lowest = 0 if seen is None else seen + (kind == "")
            is_moved = kind == "start" and seen not in (None, version)
            if version < lowest or is_moved:
                text = f"a watch at version {seen} received {kind or 'changes'} at {version}"
                self.violations.append(Violation("keys out of order", text, evidence(watch)))
                return
            if interval is None or kind == "resync":
                yield (interval := _Interval(watch, version, version))
            interval.seen = seen = version
            if kind == "" and data is not None:
                interval.changes[version] = [
                    (one["key"], None if one.get("deleted") else row_of(one))
                    for one in data["changes"]
                ]

    def _compare(self, interval: _Interval) -> Iterator[Violation]:
        prefix = interval.watch.arguments["prefix"]
        for version in sorted({*self._between(interval.since, interval.seen), *interval.changes}):
            expected = [one for one in self.changes.get(version, ()) if one[0].startswith(prefix)]
            found = interval.changes.get(version, [])
            if found != expected and self.covers(version):
                text = f"version {version} has {found} in one watch, and {expected} in another"
                proof = evidence(interval.watch, self.witnesses.get(version))
                yield Violation("watches of keys differ", text, proof)
                return

    def _replay(self, first: int, state: State) -> None:
        """Derive the later states from the one at the version `first`, up to the next gap."""
        last = first
        while (further := self._covered_until(last)) > last:
            last = further
        for version in self._between(first, last):
            self._known.append((first, version - 1, state))
            merged = state | dict(self.changes[version])
            first, state = version, {key: row for key, row in merged.items() if row is not None}
        self._known.append((first, last, state))


def _complete_lists(operations: list[Operation]) -> dict[int, State]:
    """Return the states that lists show on a single page. The store is empty at version 1."""
    states: dict[int, State] = {1: {}}
    for item in operations:
        given, page = item.arguments, item.answer
        is_first = item.kind == "keys.list" and item.ok and "after" not in given
        if is_first and given["prefix"].endswith(ROOT) and page["next"] is None:
            states.setdefault(page["version"], {one["key"]: row_of(one) for one in page["keys"]})
    return states
