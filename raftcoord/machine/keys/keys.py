"""The table of keys, and the commit that changes it.

A commit checks its guards, decides all its conditions, and then runs its operations in order. If
one is rejected, the earlier ones are rolled back. All changes of a commit have one version, and so
have the deletions at the end of a session.

A key whose TTL or session has expired stays visible until that deadline is collected, so that reads
and watches agree.
"""

import re
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, Self

from msgspec import Raw
from msgspec.structs import replace

from raftcoord.commands import (
    AddToKey,
    CommitKeys,
    CompactKeys,
    DeleteKeys,
    Envelope,
    KeysCommitted,
    PutKey,
    Span,
    text_start,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import (
    NotACounter,
    RaftcoordError,
    RevisionForgotten,
    UnknownKey,
    UnknownVersion,
)
from raftcoord.machine.budget import Budget
from raftcoord.machine.events import Collection
from raftcoord.machine.keys.change_index import ChangeIndex
from raftcoord.machine.keys.conditions import Plan
from raftcoord.machine.keys.history import History
from raftcoord.machine.keys.records import ABSENT, NO_ENTRY, Entry, KeyChange, Packed, unpack
from raftcoord.machine.resource import Gauge, Resource, handles
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import PackedTable, Store
from raftcoord.machine.transactions.guards import Guards
from raftcoord.shared.incremental import Incremental

KEYS: Final = Collection("keys", has_names=True)
"""Keys have no events in the change feed; their watches read the `history`."""

DELETED_PER_YIELD: Final = 2_048
"""Bytes of entries after which a deletion begins a new step. The smallest entry has 10."""
HOLDING: Final = "key"
_TIMER: Final = "key-ttl"
_COMPACTED: Final = "key-compacted"
_INTEGER: Final = re.compile(rb"\s*-?[0-9]{1,19}\s*")
_COUNTER_RANGE: Final = range(-(1 << 63), 1 << 63)


def _index_bytes(entry: Entry) -> int:
    """Return the bytes of a key's holding and deadline."""
    return (110 if entry.session else 0) + (370 if entry.expires else 0)


def _size_class(entry: Entry) -> int:
    """Return a key's size in steps of 16 bytes, so that a full store lets a counter gain digits."""
    return (len(entry.value) + _index_bytes(entry)) // 16


class KeyStore(Resource):
    """The keys and their history."""

    def __init__(
        self, store: Store, deadlines: Deadlines, sessions: Sessions, guards: Guards, budget: Budget
    ) -> None:
        self._store = store
        self._deadlines = deadlines
        self._sessions = sessions
        self._guards = guards
        cost = Cost("keys", 120, owner=lambda _, entry: entry.identity, extra=_index_bytes)
        self.table: PackedTable[bytes, Entry] = PackedTable(
            store, "key-values", bytes, Entry, survives_restore=True, ordered=True, cost=cost
        )
        self.history = History(store, deadlines, budget)
        self.change_index = ChangeIndex(self.history)
        deadlines.on(_TIMER, self.expire, survives_restore=True)
        sessions.on_end_of_all(HOLDING, self.session_ended)

    def gauges(self) -> Iterator[Gauge]:
        """See `Resource`."""
        yield Gauge("keys", "Stored keys", len(self.table))
        yield Gauge("keys_version", "Version of the keys; each change raises it", self.version)
        yield Gauge(
            "keys_oldest_version",
            "Oldest version from which every watch can resume",
            self.history.oldest,
        )
        yield Gauge("keys_history_changes", "Retained changes of keys", len(self.history.table))

    # Reads.

    @property
    def version(self) -> int:
        """Version of the store."""
        return self.history.version

    @property
    def compacted(self) -> int:
        """Version of the last `CompactKeys`, or 0."""
        return self._store.counters.get(_COMPACTED, 0)

    def get(self, key: bytes) -> Entry | None:
        """Return the entry of a key, or None if it does not exist."""
        return self.table.get(key)

    def rows(self, span: Span, limit: int) -> dict[bytes, Packed]:
        """Return the first `limit` keys of a span in ascending order, with their entries."""
        rows: dict[bytes, Any] = self.table.rows
        if span.is_one_key:
            return {} if (packed := rows.get(span.start)) is None else {span.start: packed}
        keys = self._store.keys_between(self.table, span.start, span.end, limit)
        return {key: rows[key] for key in keys}

    def count(self, span: Span) -> int:
        """Return the number of keys in a span, without the changes of the current entry."""
        return len(self._ranks(span))

    def split(self, span: Span, count: int, *, from_end: bool) -> tuple[Span, Span | None]:
        """Return the part of a span with its first or last `count` keys, and the rest, if any."""
        if span.is_one_key or len(ranks := self._ranks(span)) <= count:
            return span, None
        assert self.table.order is not None
        cut = self.table.order.at_rank(ranks[-count if from_end else count])
        lower, upper = Span(span.start, cut), Span(cut, span.end)
        return (upper, lower) if from_end else (lower, upper)

    def _ranks(self, span: Span) -> range:
        assert self.table.order is not None
        return range(self.table.order.rank(span.start), self.table.order.rank(span.end))

    def held_by(self, session: int) -> list[bytes]:
        """Return the sorted keys of a live session."""
        return sorted(key for (key,) in self._sessions.held_by(session).get(HOLDING, ()))

    # Commands.

    @handles(CommitKeys)
    def commit(self, command: CommitKeys, envelope: Envelope) -> Incremental[KeysCommitted]:
        """Run the operations of a commit."""
        if command.guards:
            yield from self._guards.prepare(command.guards)
            self._guards.require(command.guards)
        version, savepoint = self.history.version, self._store.savepoint()
        plan = Plan(version + 1)
        plan.choose(command.operations, self.rows)
        counts: list[int] = []
        sums: list[int] = []
        more = False
        try:
            for action in plan.actions:
                if counts:
                    yield
                if type(action) is PutKey:
                    self._put(action, envelope.identity, plan)
                    counts.append(1)
                elif type(action) is AddToKey:
                    sums.append(self._add(action, envelope.identity, plan))
                    counts.append(1)
                elif type(action) is DeleteKeys:
                    count, is_cut = yield from self._delete(action, plan)
                    counts.append(count)
                    more |= is_cut
                else:
                    counts.append(0)
        except RaftcoordError:
            self._store.rollback(savepoint)
            raise
        if any(counts):
            version += 1
            yield from self.history.seal(version)
        return KeysCommitted(version, tuple(counts), tuple(plan.failed), tuple(sums), more)

    def _put(self, put: PutKey, identity: str, plan: Plan) -> None:
        old = self.table.get(put.key) or ABSENT
        if old is ABSENT and (put.value is None or put.keep_lifetime):
            raise refuse(UnknownKey, key=text_start(put.key))
        plan.spend(len(old.value))
        session, expires = put.session, put.ttl and self._store.time + put.ttl
        if put.keep_lifetime:
            session, expires = old.session, old.expires
        elif session:
            self._sessions.require(session)
            if session != old.session:
                self._sessions.check_capacity(session)
        if put.value is None:
            value, is_json = old.value, old.is_json
        else:
            value, is_json = put.value, put.is_json
        version = plan.version
        created, writes = old.created or version, old.writes + 1
        new = Entry(
            value=value,
            is_json=is_json,
            version=version,
            created=created,
            writes=writes,
            session=session,
            expires=expires,
            identity=identity,
        )
        self._write(put.key, new, old, version)
        may_grow = len(value) > len(old.value) or session or expires
        if may_grow and old is not ABSENT and _size_class(new) > _size_class(old):
            # The store ignores minor growth, by which many small keys could multiply their size.
            self._store.grown[self.table.cost.account] = identity

    def _add(self, add: AddToKey, identity: str, plan: Plan) -> int:
        old = self.table.get(add.key)
        if old is not None and not _INTEGER.fullmatch(old.value):
            raise refuse(NotACounter, key=text_start(add.key), reason="value")
        total = add.amount + (0 if old is None else int(old.value))
        if total not in _COUNTER_RANGE:
            raise refuse(NotACounter, key=text_start(add.key), reason="overflow")
        put = PutKey(add.key, b"%d" % total, True, ttl=add.ttl, keep_lifetime=old is not None)
        self._put(put, identity, plan)
        return total

    def _delete(self, delete: DeleteKeys, plan: Plan) -> Incremental[tuple[int, bool]]:
        """Return the number of deleted keys, and whether further ones remain."""
        if not delete.span.is_one_key:
            # Finding 4,096 keys takes about 10 ms. In the first step of an entry, that would count
            # as the cost of resuming it, and double its slice; see `consensus.timing.slice_timer`.
            yield
        found = self.rows(delete.span, min(delete.limit or plan.keys_left, plan.keys_left) + 1)
        sizes = list(map(len, found.values()))
        count = plan.spend_on_first(sizes[: delete.limit or None])
        if count < len(found) and not delete.limit:
            plan.spend(sizes[count])  # raises the error of the limit that this key exceeds
        step_bytes = 0
        for key, packed in islice(found.items(), count):
            if step_bytes >= DELETED_PER_YIELD:
                step_bytes = 0
                yield
            step_bytes += len(packed)
            self._write(key, None, unpack(packed), plan.version)
        return count, count < len(found)

    def _write(self, key: bytes, new: Entry | None, old: Entry, version: int) -> None:
        """Replace or delete an entry, with its holding and its deadline, and record the change."""
        store, sessions = self._store, self._sessions
        rows: dict[bytes, Any] = self.table.rows
        before = NO_ENTRY if old is ABSENT else Raw(rows[key])
        if new is None:
            store.delete(self.table, key, old)
            new, after = ABSENT, NO_ENTRY
        else:
            store.put(self.table, key, new, old)
            after = Raw(rows[key])
        self.history.add(KeyChange(version, key, after, before))
        if new.session != old.session:
            sessions.remove_holding(old.session, (HOLDING, key))
            if new.session:
                sessions.add_holding(new.session, (HOLDING, key))
        if new.expires != old.expires:
            timer = _TIMER, key.decode("latin-1")  # a snapshot cannot hold ids that are bytes
            if new.expires:
                self._deadlines.arm(timer, new.expires)
            else:
                self._deadlines.disarm(timer)

    @handles(CompactKeys)
    def compact(self, command: CompactKeys, envelope: Envelope) -> KeysCommitted:
        """Raise `compacted`."""
        version = command.version
        if version <= self.compacted:
            raise refuse(RevisionForgotten, revision=version, oldest=self.compacted, reason="keys")
        if version > self.version:
            raise refuse(UnknownVersion, version=version, current=self.version, reason="keys")
        self._store.set(self._store.counters, _COMPACTED, version)
        return KeysCommitted(self.version)

    # Lifetimes.

    def expire(self, name: str) -> Incremental[None]:
        """Delete a key after its TTL."""
        return self.session_ended([(name.encode("latin-1"),)])

    def session_ended(self, holdings: list[tuple[Any, ...]]) -> Incremental[None]:
        """Delete the keys of a session, in one version."""
        version = self.version + 1
        for (key,) in holdings:
            self._write(key, None, self.table[key], version)
            yield
        yield from self.history.seal(version)

    # Snapshots.

    def rebuild(self) -> Iterator[None]:
        """List the keys in the holdings of their sessions, in steps."""
        for keys, entries in self.table.scan():
            for key, entry in zip(keys, entries, strict=True):
                if entry.session:
                    self._sessions.holdings[entry.session][HOLDING, key] = True
            yield

    def inherit(self, ancestor: str, leap: int, certain: Self) -> None:
        """Turn each key's session into a TTL of the same length, and start a new history.

        etcd's clients build their locks from such keys, which must outlast their holders like the
        grants in `locks.restored`. As there, the end of a session may be uncommitted.
        """
        earlier = certain._sessions
        for number in sorted(earlier.table.rows.keys() - self._sessions.table.rows.keys()):
            for (key,) in sorted(earlier.held_by(number).get(HOLDING, ())):
                if self.table.get(key) is None:
                    self._detach(key, certain.table[key], earlier.ttl_of(number))
        for key, entry in [(key, entry) for key, entry in self.table.items() if entry.session]:
            self._detach(key, entry, self._sessions.ttl_of(entry.session))
        self.history.inherit(leap)

    def _detach(self, key: bytes, entry: Entry, ttl: int) -> None:
        """Store a key without its session, to expire after `ttl` ms at the latest."""
        expires = self._store.clock + ttl
        expires = min(expires, entry.expires or expires)
        self._store.put(self.table, key, replace(entry, session=0, expires=expires))
        self._deadlines.arm((_TIMER, key.decode("latin-1")), expires)

    def raise_versions(self, lowest: int) -> None:
        """See `Resource`. Each key keeps its version until its next write."""
        self.history.skip_to(lowest)
