"""Responses to etcd's ranges, writes and transactions.

A commit's reply has only counts. They lead to the position of each operation in the history, where
this node finds the entries that the operation saw or replaced.
"""

from collections.abc import Iterable
from typing import Any

from raftcoord.commands import KeyBounds, KeysCommitted, PutKey
from raftcoord.commands.refusals import refuse
from raftcoord.errors import LimitReached, RevisionForgotten, UnknownVersion
from raftcoord.machine import Machine
from raftcoord.machine.keys.reads import ALL, Found, count_span, read_at_least
from raftcoord.machine.keys.records import NO_ENTRY, Packed, unpack
from raftcoord.server.routes.etcd.encoding import Body, Encoding
from raftcoord.server.routes.etcd.requests import Part, Range, Txn, Write
from raftcoord.server.routes.etcd.wire import key_value
from raftcoord.server.routes.keys.values import YieldMeter
from raftcoord.shared.incremental import Incremental

MAX_KEYS, MAX_BYTES = 50_000, KeyBounds.COMMIT_BYTES
"""Keys and stored bytes that a response may return or sort. A range is never cut short: clients
that set no limit would take the part for the whole."""


class Results:
    """Builder of the response to one request.

    Args:
        reply: of the request's commit. For a read, all its counts are 0.
    """

    def __init__(self, machine: Machine, reply: KeysCommitted, encoding: Encoding) -> None:
        self._encoding = encoding
        self._machine = machine
        self._reply = reply
        self._counts, self._failed = iter(reply.counts), iter(reply.failed)
        self._changes = 0  # of the operations so far
        self._keys = self._bytes = 0
        self._meter = YieldMeter()

    def of(self, part: Part) -> Incremental[Body]:
        """Return the response to the next executed operation, without its header.

        Raises:
            RevisionForgotten, UnknownVersion: the history lacks a version that is needed.
            LimitReached: the response would be too large.
        """
        if isinstance(part, Txn):
            return self._txn(part)
        return self._range(part) if isinstance(part, Range) else self._write(part)

    def _txn(self, txn: Txn) -> Incremental[Body]:
        has_failed = next(self._failed)
        body: Body = {} if has_failed else {"succeeded": True}
        for part in txn.failure if has_failed else txn.success:
            if "responses" in body:
                yield
            result = {
                "header": {"revision": str(self._reply.version)},
                **(yield from self.of(part)),
            }
            body.setdefault("responses", []).append({_response_name(part): result})
        return body

    def _write(self, write: Write) -> Incremental[Body]:
        count, is_put = next(self._counts), type(write.operation) is PutKey
        body: Body = {"deleted": str(count)} if count and not is_put else {}
        if write.previous and count:
            history = self._machine.key_store.history
            changes = history.changes(self._position(), count)
            olds = [(one.key, history.old_entry(one)) for one in changes if one.old != NO_ENTRY]
            if olds:
                encoded = yield from self._encode(olds)
                body |= {"prev_kv": encoded[0]} if is_put else {"prev_kvs": encoded}
        self._changes += count
        return body

    def _range(self, read: Range) -> Incremental[Body]:
        next(self._counts)
        position = self._position_at(read.revision) if read.revision else self._position()
        machine, span = self._machine, read.operation.span
        if read.count_only:
            return _count((yield from count_span(machine, span, position)))
        must_see_all = bool(read.filters or read.sort_by)
        # One further key shows that there are `more`, or that the response would be too large.
        needed = ALL if must_see_all else min(read.limit or MAX_KEYS, MAX_KEYS) + 1
        found = yield from read_at_least(machine, span, position, needed, from_end=read.descending)
        unread = 0 if found.rest is None else (yield from count_span(machine, found.rest, position))
        keys = found.keys
        body = _count(len(keys) + unread)
        if must_see_all:
            keys = yield from self._select(read, found)
        elif read.descending:
            keys.reverse()
        if 0 < read.limit < len(keys):
            keys, body["more"] = keys[: read.limit], True
        if keys:
            rows = ((key, found.rows[key]) for key in keys)
            body["kvs"] = yield from self._encode(rows, not read.keys_only)
        return body

    def _select(self, read: Range, found: Found) -> Incremental[list[bytes]]:
        """Return the keys that pass the filters, in the requested order."""
        ranks: dict[bytes, Any] = {}
        for key in found.keys:
            if self._meter.is_full_before(len(packed := found.rows[key])):
                yield
            entry = unpack(packed)
            if all(
                sign * (getattr(entry, name) - bound) >= 0 for name, sign, bound in read.filters
            ):
                ranks[key] = getattr(entry, read.sort_by) if read.sort_by else key
                _check_size(len(ranks), self._bytes)
                self._bytes += len(entry.value) if read.sort_by == "value" else 0
        return sorted(ranks, key=ranks.__getitem__, reverse=read.descending)

    def _encode(
        self, rows: Iterable[tuple[bytes, Packed]], values: bool = True
    ) -> Incremental[list[Any]]:
        """Return keys in etcd's form, each encoded."""
        parts = []
        for key, packed in rows:
            if self._meter.is_full_before(len(packed)):
                yield
            shown = key_value(key, unpack(packed), with_value=values)
            parts.append(self._encoding.part("KeyValue", shown))
            self._keys, self._bytes = self._keys + 1, self._bytes + (len(packed) if values else 0)
            _check_size(self._keys, self._bytes)
        return parts

    def _position(self) -> int:
        """Return the position in the history before the next operation."""
        # The reply has the version after the commit. A commit raises the version by one if it
        # changes any key, and otherwise not at all.
        version = self._reply.version
        version_before = version - 1 if any(self._reply.counts) else version
        return self._machine.key_store.history.position_after(version_before) + self._changes

    def _position_at(self, version: int) -> int:
        keys = self._machine.key_store
        if version > self._reply.version:
            raise refuse(UnknownVersion, version=version, current=keys.version, reason="keys")
        if version < keys.compacted:
            raise refuse(RevisionForgotten, revision=version, oldest=keys.compacted, reason="keys")
        return keys.history.position_after(version)


def _count(count: int) -> Body:
    return {"count": str(count)} if count else {}


def _response_name(part: Part) -> str:
    if isinstance(part, Write):
        return "response_put" if type(part.operation) is PutKey else "response_delete_range"
    return "response_txn" if isinstance(part, Txn) else "response_range"


def _check_size(keys: int, size: int) -> None:
    if keys > MAX_KEYS or size > MAX_BYTES:
        raise LimitReached(
            f"a response may return or sort {MAX_KEYS} keys and {MAX_BYTES} bytes; read a smaller"
            " range, or pages in the order of the keys",
            field="range",
            limit=MAX_KEYS if keys > MAX_KEYS else MAX_BYTES,
        )
