"""Reads of many keys at one moment of the history, in steps.

Entries are applied between the steps. A read therefore first collects the present entries, and then
undoes all changes since its position. A key that has no such change was the same all along.

The functions take the machine and not its keys, because a snapshot may replace those in between.
"""

from typing import Final, NamedTuple, Protocol

from raftcoord.commands import Span
from raftcoord.machine.keys.keys import KeyStore
from raftcoord.machine.keys.records import NO_ENTRY, Packed
from raftcoord.shared.incremental import Incremental

ROWS_PER_YIELD: Final = 1_024
ALL: Final = 1 << 62


class HasKeys(Protocol):
    """The state machine."""

    key_store: KeyStore


class Found(NamedTuple):
    """Keys of a span.

    Args:
        keys: in ascending order.
        rows: their entries.
        rest: the part of the span that was not read; None if all was.
    """

    keys: list[bytes]
    rows: dict[bytes, Packed]
    rest: Span | None


def read_span(machine: HasKeys, span: Span, position: int, enough: int = ALL) -> Incremental[Found]:
    """Return the keys of a span as they were at a position of the history.

    Args:
        enough: number of present keys, or of changed ones, after which the read may stop. It can
            return more or fewer, because undoing adds and removes keys.

    Raises:
        RevisionForgotten: the history lacks changes after the position, or a value of the span.
    """
    rows: dict[bytes, Packed] = {}
    rest: Span | None = span
    while rest is not None and len(rows) < enough:
        if rows:
            yield
        limit = min(enough - len(rows), ROWS_PER_YIELD)
        rows |= (part := machine.key_store.rows(rest, limit))
        rest = Span(next(reversed(part)) + b"\0", span.end) if len(part) == limit else None
    if position < machine.key_store.history.end:
        covered = span if rest is None else Span(span.start, rest.start)
        # A search that stops early is repeated for the rest, so it must not stop after a few keys.
        restored = max(enough, ROWS_PER_YIELD)
        changed, end = yield from _first_changes(machine, covered, position, restored)
        if end != covered.end:
            rows = {key: packed for key, packed in rows.items() if key < end}
            rest = Span(end, span.end)
        yield from _undo(machine, rows, changed)
    return Found(sorted(rows), rows, rest)


def read_at_least(
    machine: HasKeys, span: Span, position: int, count: int, *, from_end: bool
) -> Incremental[Found]:
    """Return at least the first or last `count` keys of a span at a position, or all that it had.

    Raises:
        RevisionForgotten: as `read_span`.
    """
    present = count
    while True:
        part, rest = machine.key_store.split(span, present, from_end=from_end)
        found = yield from read_span(machine, part, position)
        if rest is None or len(found.keys) >= count:
            return found._replace(rest=rest)
        present *= 4  # some of the keys were created after the position
        yield


def count_span(machine: HasKeys, span: Span, position: int) -> Incremental[int]:
    """Return the number of keys that a span had at a position of the history, without reading them.

    Raises:
        RevisionForgotten: the history lacks changes after the position. Stubs are enough.
    """
    count, end = machine.key_store.count(span), machine.key_store.history.end
    for start in range(position, end, ROWS_PER_YIELD):
        yield
        for change in machine.key_store.history.changes(start, min(ROWS_PER_YIELD, end - start)):
            if change.key in span:
                count += (change.new == NO_ENTRY) - (change.old == NO_ENTRY)
    return count


def _first_changes(
    machine: HasKeys, span: Span, position: int, enough: int
) -> Incremental[tuple[dict[bytes, int], bytes]]:
    """Return key → number of its first change since a position, and the end of the keys searched.

    That end is the span's, unless far more than `enough` keys have changed. After the deletion of a
    prefix, each page of a list would otherwise restore the keys of all later pages too.
    """
    changed: dict[bytes, int] = {}
    end = machine.key_store.history.end
    while True:
        found, position = machine.key_store.change_index.find(span, position)
        for key, number in found:
            changed.setdefault(key, number)
        if len(changed) > 2 * enough:
            keys = sorted(changed)
            changed = {key: changed[key] for key in keys[:enough]}
            span = Span(span.start, keys[enough])
        if position >= end:
            return changed, span.end
        yield


def _undo(
    machine: HasKeys, rows: dict[bytes, Packed], changed: dict[bytes, int]
) -> Incremental[None]:
    """Give each changed key the entry that it had before the change with the given number."""
    for count, (key, number) in enumerate(changed.items(), 1):
        if count % ROWS_PER_YIELD == 0:
            yield
        history = machine.key_store.history
        history.check_kept(number)
        change = history.table[number]
        if change.old == NO_ENTRY:
            rows.pop(key, None)
        else:
            rows[key] = history.old_entry(change)


def check_resumable(machine: HasKeys, span: Span, version: int) -> Incremental[None]:
    """Raise RevisionForgotten unless the history has all that a watch from a version needs."""
    while version < machine.key_store.history.oldest:
        _, version = machine.key_store.history.after(version, span)
        yield
