"""Reference model of keys.

The model executes each commit on a dict, and compares the reply and the recorded changes. Keys emit
no events, so it takes those changes from the machine's history. A version that no commit explains
must delete one key whose TTL is over, or all keys of a session that has ended. Only a store that
was never written may skip versions, and it must do so when a founded cluster reaches level 5.
"""

from __future__ import annotations

import operator
import re
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Any, NamedTuple

from chaos.simulation.judges.base import KEYS
from chaos.simulation.judges.models.deadlines import DeadlineModel
from chaos.simulation.judges.models.model import Entry, Model
from chaos.simulation.judges.models.sessions import SessionModel
from chaos.simulation.judges.models.transactions import TransactionModel
from chaos.simulation.violation import Violation
from raftcoord.commands import (
    RANDOM_VERSIONS,
    AddToKey,
    Choice,
    ClusterFounded,
    CommitKeys,
    Comparison,
    DeleteKeys,
    KeyBounds,
    KeyOperation,
    KeysCommitted,
    LevelRaised,
    PutKey,
    Span,
)
from raftcoord.errors import LimitReached, RaftcoordError
from raftcoord.machine.keys.records import unpack_optional

_REJECTIONS = ("guard-failed", "session-gone", "unknown-key", "not-a-counter", "commit-keys")
"""The rejections that the model predicts: error slugs, and the reason of one limit."""
_COUNTED_CHANGES = 500
"""Length up to which the history is recounted after each entry."""
_RELATIONS = {"=": operator.eq, "!=": operator.ne, "<": operator.lt, ">": operator.gt}


class Row(NamedTuple):
    """State of a key, with the fields of `raftcoord.machine.keys.records.Entry`."""

    value: bytes = b""
    is_json: bool = False
    version: int = 0
    created: int = 0
    writes: int = 0
    session: int = 0
    expires: int = 0


Changes = list[tuple[bytes, Row | None]]
"""Keys with their new state, in order; None for a deletion."""


class _RejectedError(Exception):
    """Raised with one of `_REJECTIONS`."""


class _Commit:
    """Execution of one commit on a copy of the keys.

    Args:
        version: version of the store before the commit.
        now: cluster time in ms from which a TTL counts.
    """

    def __init__(
        self, rows: dict[bytes, Row], version: int, now: int, sessions: SessionModel
    ) -> None:
        self.changes: Changes = []
        self._rows = dict(rows)
        self._version = version
        self._now = now
        self._sessions = sessions
        self._failed: list[int] = []
        self._sums: list[int] = []
        self._more = False
        self._left = KeyBounds.COMMIT_KEYS

    def run(self, operations: Iterable[KeyOperation]) -> KeysCommitted:
        """Return the reply. Raises `_RejectedError`."""
        counts = []
        for operation in list(self._chosen(operations)):  # conditions see the former state
            before = len(self.changes)
            if isinstance(operation, PutKey):
                self._put(operation)
            elif isinstance(operation, AddToKey):
                self._add(operation)
            elif isinstance(operation, DeleteKeys):
                self._delete(operation)
            counts.append(len(self.changes) - before)
        version, failed = self._version + bool(self.changes), tuple(self._failed)
        return KeysCommitted(version, tuple(counts), failed, tuple(self._sums), self._more)

    def _chosen(self, operations: Iterable[KeyOperation]) -> Iterator[KeyOperation]:
        for operation in operations:
            if not isinstance(operation, Choice):
                yield operation
                continue
            failing = (at for at, one in enumerate(operation.conditions, 1) if not self._holds(one))
            self._failed.append(failed := next(failing, 0))
            yield from self._chosen(operation.otherwise if failed else operation.then)

    def _holds(self, condition: Comparison) -> bool:
        rows = [self._rows[key] for key in self._keys_in(condition.span)]
        self._touch(len(rows))
        relation = _RELATIONS[condition.relation]
        if condition.field == "value":
            return bool(rows) and all(relation(row.value, condition.value) for row in rows)
        combine = any if condition.relation == "=" else all
        return all(
            combine(relation(getattr(row, condition.field), one) for one in condition.numbers)
            for row in rows or [Row()]
        )

    def _put(self, put: PutKey) -> None:
        if put.key not in self._rows and (put.value is None or put.keep_lifetime):
            raise _RejectedError("unknown-key")
        self._touch(1)
        row, version = self._rows.get(put.key, Row()), self._version + 1
        if put.value is not None:
            row = row._replace(value=put.value, is_json=put.is_json)
        if not put.keep_lifetime:
            if self._sessions.is_gone(put.session or None):
                raise _RejectedError("session-gone")
            row = row._replace(session=put.session, expires=self._now + put.ttl if put.ttl else 0)
        row = row._replace(version=version, created=row.created or version, writes=row.writes + 1)
        self._rows[put.key] = row
        self.changes.append((put.key, row))

    def _add(self, add: AddToKey) -> None:
        exists, text = add.key in self._rows, self._rows.get(add.key, Row(b"0")).value
        if not re.fullmatch(rb"-?\d+", text) or not -(2**63) <= int(text) + add.amount < 2**63:
            raise _RejectedError("not-a-counter")
        self._sums.append(total := int(text) + add.amount)
        self._put(PutKey(add.key, b"%d" % total, True, ttl=add.ttl, keep_lifetime=exists))

    def _delete(self, delete: DeleteKeys) -> None:
        found = self._keys_in(delete.span)
        keys = found[: min(delete.limit, self._left)] if delete.limit else found
        self._touch(len(keys))
        self._more |= keys != found
        for key in keys:
            del self._rows[key]
            self.changes.append((key, None))

    def _keys_in(self, span: Span) -> list[bytes]:
        return sorted(key for key in self._rows if span.start <= key < span.end)

    def _touch(self, keys: int) -> None:
        self._left -= keys
        if self._left < 0:
            raise _RejectedError("commit-keys")


class KeyModel(Model):
    """All keys, and the version of the store."""

    def __init__(
        self, deadlines: DeadlineModel, sessions: SessionModel, transactions: TransactionModel
    ) -> None:
        self._deadlines = deadlines
        self._sessions = sessions
        self._transactions = transactions
        self._rows: dict[bytes, Row] = {}
        self._version = 1
        self._is_founded = False

    def read(self, entry: Entry) -> None:
        store, command, reply = entry.machine.key_store, entry.command, entry.reply
        self._skip_versions(reply, store.version)
        if not (self._rows or store.version != self._version or isinstance(command, CommitKeys)):
            return
        if entry.last:
            _check_history(entry)
        if store.history.oldest > self._version:
            # The entry has more changes than the short history of this run, so they are unknown.
            self._apply([(key, None) for key in self._rows])
            self._version = 0
            if entry.last:
                self._apply([(key, _row(one)) for key, one in store.table.items()])
                self._version = store.version
            return
        recorded = _versions_after(self._version, entry)
        until = reply.version - any(reply.counts) if isinstance(reply, KeysCommitted) else None
        while recorded and self._version != until and self._expire(recorded[0]):
            recorded.popleft()
        for key, row in self._rows.items():
            if row.session and row.session not in self._sessions.expires:
                raise Violation(KEYS, f"{key!r} outlives its session {row.session}")
        if isinstance(command, CommitKeys):
            self._commit(entry, command, recorded)
        if entry.last and recorded:
            raise Violation(KEYS, f"version {self._version + 1} has no cause: {recorded[0]}")
        if entry.last:
            found = store.version, {key: _row(one) for key, one in store.table.items()}
            if found != (expected := (self._version, self._rows)):
                raise Violation(KEYS, f"the store holds {found}; expected {expected}")

    def _skip_versions(self, reply: object, version: int) -> None:
        """Adopt the store's version if this reply must have moved it to a random one."""
        self._is_founded |= isinstance(reply, ClusterFounded)
        is_raised = isinstance(reply, LevelRaised) and reply.level >= RANDOM_VERSIONS
        if is_raised and self._is_founded and self._version == 1:
            if not 1 < version < 1 << 30:
                raise Violation(KEYS, f"the keys of a new cluster start at version {version}")
            self._version = version

    def _expire(self, changes: Changes) -> bool:
        """Apply a version if the end of a session or of a TTL explains it; else return False."""
        key = changes[0][0]
        row = self._rows.get(key, Row())
        has_ended = row.session and row.session not in self._sessions.expires
        held = sorted(key for key, other in self._rows.items() if other.session == row.session)
        if not (has_ended and changes == [(key, None) for key in held]):
            if changes != [(key, None)] or not 0 < row.expires <= self._deadlines.clock:
                return False
            self._deadlines.fire(f"key {key!r}")
        self._apply(changes)
        return True

    def _commit(self, entry: Entry, command: CommitKeys, recorded: deque[Changes]) -> None:
        reply: Any = entry.reply
        if isinstance(reply, RaftcoordError):
            reply = reply.fields.get("reason") if isinstance(reply, LimitReached) else reply.slug
            if reply not in _REJECTIONS:
                return  # other models check access, the budget and idempotency keys
        guards = [self._transactions.holds(entry, guard) for guard in command.guards]
        commit = _Commit(self._rows, self._version, entry.now, self._sessions)
        try:
            if False in guards or (None in guards and reply == "guard-failed"):
                raise _RejectedError("guard-failed")
            expected: KeysCommitted | str = commit.run(command.operations)
        except _RejectedError as rejection:
            expected, commit.changes = str(rejection), []
        if reply != expected:
            raise Violation(KEYS, f"the reply to {command} is {reply}; expected {expected}")
        if commit.changes:
            found = recorded.popleft() if recorded else None
            if found != commit.changes:
                raise Violation(KEYS, f"the history records {found}; expected {commit.changes}")
            self._apply(commit.changes)

    def _apply(self, changes: Changes) -> None:
        self._version += 1
        for key, row in changes:
            self._rows.pop(key, None)
            self._deadlines.drop(f"key {key!r}")
            if row is not None:
                self._rows[key] = row
                if row.expires:
                    self._deadlines.set(f"key {key!r}", row.expires)


def _check_history(entry: Entry) -> None:
    """Check the history's count of bytes, and that only its latest version exceeds the limit."""
    machine = entry.machine
    history, limit = machine.key_store.history, machine.budget.limit("history")
    if len(history.table) > _COUNTED_CHANGES:
        return
    rows: dict[int, Any] = history.table.rows
    if history.size != (size := sum(map(len, rows.values()))):
        raise Violation(KEYS, f"the history counts {history.size} bytes, but has {size}")
    reply = entry.reply
    if limit and size > limit and isinstance(reply, KeysCommitted) and any(reply.counts):
        older = [change for _, change in history.table.items() if change.version < reply.version]
        if any(change != change.stub() for change in older):
            raise Violation(KEYS, f"the history keeps old values beyond its limit of {limit} bytes")


def _versions_after(version: int, entry: Entry) -> deque[Changes]:
    """Return the changes of each later version in the machine's history."""
    history = entry.machine.key_store.history
    changes = history.changes(history.position_after(version), history.end)
    return deque(
        [(change.key, _row(unpack_optional(change.new))) for change in group]
        for _, group in groupby(changes, operator.attrgetter("version"))
    )


def _row(stored: Any) -> Row | None:
    return None if stored is None else Row(*(getattr(stored, name) for name in Row._fields))
