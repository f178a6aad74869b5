"""Checks that the operations on keys are linearizable in the order of their versions.

- The version of the store never decreases, and each change has its own.
- A response fits the state at its version. One without a version fits a state between its request
  and its arrival.
- Each version has a cause: a write that may have run, or the end of a session or a TTL.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import accumulate

from chaos.checkers.common.order import Observation, check_increasing
from chaos.checkers.resources.keys.etcd import ETCD, as_native
from chaos.checkers.resources.keys.lifetimes import Lifetimes
from chaos.checkers.resources.keys.timeline import ROOT, State, Timeline, row_of, version_in
from chaos.checkers.resources.keys.writes import WRITES, Effect, execute, steps_of, without_retries
from chaos.checkers.violation import Violation, evidence
from chaos.history import History, Operation

_READS = ("key.read", "keys.list", "keys.watch")
_BY_STATE = ("unknown-key", "precondition-failed", "not-a-counter")
"""Rejections that depend only on the keys."""


def check(history: History) -> Iterator[Violation]:
    recorded = [item for item in history.of(*WRITES, *_READS, *ETCD) if ROOT in str(item.arguments)]
    operations = list(as_native(recorded))
    if not operations:
        return
    writes = list(without_retries([item for item in operations if item.kind in WRITES]))
    reads = [item for item in operations if item.kind in _READS]
    timeline, observed = Timeline(reads), list(_store_versions(writes + reads))
    yield from timeline.violations
    yield from check_increasing("version", observed, "the keys")
    window = _Window(observed, reads)
    for item in writes + reads:
        if item.kind in WRITES and item.ok:
            yield from _check_write(item, timeline)
        elif item.kind == "keys.list":
            yield from _check_page(item, timeline)
        elif item.slug in _BY_STATE or (item.kind == "key.read" and item.ok):
            yield from _check_moment(item, timeline, window.of(item))
    lifetimes = Lifetimes(history, writes, timeline)
    yield from _check_causes(writes, timeline, lifetimes)
    yield from lifetimes.check(reads)


def _has_changed(write: Operation) -> bool:
    """Return whether an acknowledged write has changed a key."""
    results = write.answer.get("results", [write.answer])
    return any(result.get("deleted", True) for result in results)


def _store_versions(operations: list[Operation]) -> Iterator[Observation]:
    """Yield the versions that the store had at some moment during an operation."""
    for item in (item for item in operations if item.ok):
        if item.kind in WRITES:
            yield Observation(item, item.answer["version"], _has_changed(item))
        elif item.kind == "keys.list" and "version" not in item.arguments:
            yield Observation(item, item.answer["version"])
        for message in item.answer.get("messages", ()):
            is_new = message["event"] == "start" and "last_event_id" not in item.arguments
            if is_new or message["event"] in ("current", "resync"):
                yield Observation(item, version_in(message["id"]))


class _Window:
    """Bounds on the version of the store during an operation."""

    def __init__(self, observed: list[Observation], reads: list[Operation]) -> None:
        reached = [(one.operation.end, one.number) for one in observed]
        for item in (item for item in reads if item.ok):
            messages = item.answer.get("messages")
            version = version_in(messages[-1]["id"]) if messages else item.answer.get("version", 1)
            reached.append((item.end, version))
        reached.sort()
        self._ends = [end for end, _ in reached]
        self._lowest = list(accumulate((version for _, version in reached), max, initial=1))
        later = sorted((one.operation.begin, one.number - one.created) for one in observed)
        self._begins = [begin for begin, _ in later]
        beyond = self._lowest[-1] + 1  # its state is unknown
        self._highest = list(accumulate((one for _, one in reversed(later)), min, initial=beyond))
        self._highest.reverse()

    def of(self, item: Operation) -> range:
        """Return the versions at which an operation may have taken effect."""
        lowest = self._lowest[bisect_left(self._ends, item.begin)]
        return range(lowest, self._highest[bisect_right(self._begins, item.end)] + 1)


def _check_write(write: Operation, timeline: Timeline) -> Iterator[Violation]:
    version, has_changed = write.answer["version"], _has_changed(write)
    if has_changed and timeline.covers(version) and version not in timeline.changes:
        text = f"no watch received the acknowledged version {version}"
        yield Violation("change of keys not delivered", text, evidence(write))
    elif (state := timeline.state(version - has_changed)) is not None:
        expected = execute(write, state, version - has_changed)
        changes = timeline.changes.get(version) if has_changed else []
        if (
            isinstance(expected, str)
            or expected.answer != write.answer
            or changes not in (None, expected.changes)
        ):
            text = f"{write.kind} at version {version} has the changes {changes}, not {expected}"
            proof = evidence(write, timeline.witnesses.get(version))
            yield Violation("wrong write of keys", text, proof)


def _check_page(item: Operation, timeline: Timeline) -> Iterator[Violation]:
    given, page = item.arguments, item.answer
    if item.slug == "unknown-version":
        text = f"version {given['version']} is unknown, although an earlier response had it"
        yield Violation("wrong list of keys", text, evidence(item))
    version = given.get("version", page.get("version", 0))
    if not item.ok or (state := timeline.state(version)) is None:
        return
    keys = sorted(key for key in state if key.startswith(given["prefix"]))
    rows = [(key, state[key]) for key in keys if key > given.get("after", "")]
    limit = given["limit"]
    expected = version, rows[:limit], rows[limit - 1][0] if len(rows) > limit else None
    found = page["version"], [(one["key"], row_of(one)) for one in page["keys"]], page["next"]
    if found != expected:
        text = f"the version, keys and cursor of a page are {found}; expected {expected}"
        yield Violation("wrong list of keys", text, evidence(item))


def _check_moment(item: Operation, timeline: Timeline, versions: range) -> Iterator[Violation]:
    """Check that one of the versions explains a read of a key, or a rejection."""

    def fits(state: State | None, version: int) -> bool:
        if state is None:
            return True
        if item.kind in WRITES:
            return execute(item, state, version) == item.slug
        return state.get(item.arguments["key"]) == (row_of(item.answer) if item.ok else None)

    # An entry never returns after it was replaced, so the earliest possible version decides.
    earliest = max(versions.start, item.answer["version"]) if item.ok else 0
    possible = range(earliest, min(earliest + 1, versions.stop)) if item.ok else versions
    if not any(fits(timeline.state(version), version) for version in timeline.distinct(possible)):
        text = f"{item.kind} returned {item.slug or item.answer}, which fits none of the versions"
        text = f"{text} {versions.start} to {versions.stop - 1}"
        yield Violation("keys not linearizable", text, evidence(item))


def _check_causes(
    writes: list[Operation], timeline: Timeline, lifetimes: Lifetimes
) -> Iterator[Violation]:
    """Check the versions that no acknowledged write has created."""
    acknowledged = {item.answer["version"] for item in writes if item.ok and _has_changed(item)}
    unused = {item.id: item for item in writes if item.outcome == "unknown"}
    for version in sorted(timeline.changes.keys() - acknowledged):
        state, changes = timeline.state(version - 1), timeline.changes[version]
        witness = timeline.witnesses[version]
        if state is None or lifetimes.may_expire(state, changes, witness.end):
            continue
        for write in (item for item in reversed(unused.values()) if item.begin <= witness.end):
            effect = execute(write, state, version - 1)
            if isinstance(effect, Effect) and effect.changes == changes:
                # Several deletions may fit, so none of them is known to be the cause.
                if any(step["op"] == "put" for step in steps_of(write)):
                    del unused[write.id]
                break
        else:
            text = f"no request or expiry explains version {version}: {changes}"
            yield Violation("change of keys without a cause", text, evidence(witness))
