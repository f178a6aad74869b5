"""Log matching and commit rules, as pure functions.

Source: Raft paper, §5.3 (log matching), §5.4.2 (a leader counts replicas only for entries of its
own term), §7 (logs that start after a snapshot).
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import repeat

import msgspec

Entry = tuple[bytes, int, int]
"""(command, index, term), as PySyncObj keeps it."""

TermAt = Callable[[int], int | None]
"""Returns the term of the entry at an index, or None outside the log."""


class AppendPlan(msgspec.Struct, frozen=True):
    """Changes that a follower makes for an append.

    Attributes:
        ok: if True, the log then matches the leader's up to `index`; otherwise the leader should
            retry from `index`.
        cut: index from which to delete entries first; None if nothing conflicts.
        add: entries to append afterwards.
    """

    ok: bool
    index: int
    cut: int | None = None
    add: Sequence[Entry] = ()


def plan_append(
    *,
    first: int,
    last: int,
    term_at: TermAt,
    commit: int,
    prev_index: int,
    prev_term: int,
    entries: Sequence[Entry],
) -> AppendPlan:
    """Plan the append of `entries` after (prev_index, prev_term).

    Only a real conflict truncates the log, so a late or repeated append never removes acknowledged
    entries (§5.3, "receiver implementation", step 3). Entries up to `first` are covered by a
    snapshot, so they are committed and match the leader's.
    """
    if prev_index < first:
        known = first - prev_index
        if len(entries) <= known:
            return AppendPlan(True, first)
        entries = entries[known:]
        prev_index = first
    elif prev_index > last:
        return AppendPlan(False, last + 1)
    elif term_at(prev_index) != prev_term:
        # Skip the whole conflicting term in one response, but stay above the commit index.
        conflicting = term_at(prev_index)
        index = prev_index
        while index > first + 1 and term_at(index - 1) == conflicting:
            index -= 1
        return AppendPlan(False, max(index, commit + 1))
    match = prev_index + len(entries)
    for position, (_, index, term) in enumerate(entries):
        if index > last:
            return AppendPlan(True, match, None, entries[position:])
        if term_at(index) != term:
            return AppendPlan(True, match, index, entries[position:])
    return AppendPlan(True, match)


def committed_index(
    *, match: Mapping[str, int], voters: frozenset[str], commit: int, term: int, term_at: TermAt
) -> int:
    """Return the leader's new commit index (§5.3, §5.4.2).

    Args:
        match: durable log index by member. For the leader, pass its synced index rather than its
            last index. Only voters count.
    """
    if not voters:
        return commit
    ranked = sorted(map(match.get, voters, repeat(0)), reverse=True)
    index = ranked[len(voters) // 2]
    return index if index > commit and term_at(index) == term else commit


def next_after_response(
    *, ok: bool, index: int, match: int, next_index: int, last: int
) -> tuple[int, int]:
    """Return a follower's (match, next) after its response. Neither drops below the old match.

    A rejection can only lower next. With pipelined appends, later ones are rejected because the
    first was, and the positions that they suggest are known not to match.
    """
    if ok:
        match = max(match, min(index, last))
        return match, max(next_index, match + 1)
    return match, max(match + 1, min(index, next_index, last + 1))
