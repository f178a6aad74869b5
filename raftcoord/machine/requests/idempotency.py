"""Idempotency keys: a command sent with a key is executed at most once.

- A key belongs to one identity and one command. A retry gets the original reply; a different
  command is rejected.
- A rejected command changed nothing, so its key stays unused. The same goes for a cancelled acquire
  and for a wait that ended without a grant.
- While the first attempt waits in a queue, a retry joins that wait and ends with it.
- A key is kept for ten minutes after its reply and is never evicted; only its own client can free
  it earlier (`lanes`). The memory budget limits the keys, and below level 4 fixed numbers do.

A replayed reply is identical except for its remaining time, and replaying a grant that has ended
fails. All attempts that received a grant share it: cancellation frees it only when all of them are
cancelled.

Keys are numbered as they arrive. From feature level 4 on, each bucket of consecutive numbers has
one deadline, at a whole second; below it, each key has its own. A key counts as unused as soon as
it expires, but counts against the limits until it is collected.

Request ids (`dedup`) are separate: they cover only a gateway's own retries.
"""

from collections.abc import Callable, Iterator
from functools import partial
from math import ceil
from typing import Any

import msgspec

from raftcoord.commands import (
    AllGranted,
    Envelope,
    Granted,
    KeepAlive,
    Key,
    LockBounds,
    Queued,
    RefreshLock,
    Replayed,
    Reply,
    TransactionAnswer,
    bounds,
    decode_reply,
    encode_reply,
)
from raftcoord.commands.refusals import refuse
from raftcoord.commands.versions import BUDGETED, KEY_BUCKETS
from raftcoord.errors import KeyReused, LimitReached, RaftcoordError
from raftcoord.machine.budget import Budget
from raftcoord.machine.events import RequestId
from raftcoord.machine.requests.lanes import Lanes, Position, lane_owner, qualified
from raftcoord.machine.resource import Handler, Resource, then
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import PackedTable, Record, Savepoint, Store
from raftcoord.shared.incremental import Incremental, as_incremental

Replay = Callable[[Any, Envelope, tuple[RequestId, ...]], Reply]
"""Updates a stored reply for a new attempt, given the earlier ones. Raises if its grant has
ended."""

ACCOUNT = "idempotency"
OVERHEAD = 1_024
"""Bytes per key that count against `bounds.IDEMPOTENCY_BYTES`, in addition to its contents."""
BUCKET = 64
"""Keys that share a deadline, which bounds the work of one expiry."""
ROUNDING = 1_000
"""Milliseconds to which the deadline of a bucket is rounded up."""

_ACQUIRES = (Granted, AllGranted, Queued)
_RENEWALS = (KeepAlive, RefreshLock)


class KeyRecord(Record, frozen=True):
    """State of an idempotency key.

    Args:
        command: digest of the command.
        answer: the original reply; empty while the command waits in a queue.
        ends: cluster time at which the key expires or the wait times out.
        attempts: for an acquire, the requests that await or received the grant.
    """

    identity: str
    name: str
    command: bytes
    answer: bytes
    ends: int
    attempts: tuple[RequestId, ...]

    def size(self) -> int:
        """Return the bytes that count against `bounds.IDEMPOTENCY_BYTES`."""
        return OVERHEAD + len(self.identity) + len(self.name) + len(self.answer)


class IdempotencyKeys(Resource):
    """The table of keys, and the indexes (identity, key) → number and attempt → number."""

    def __init__(self, store: Store, deadlines: Deadlines, budget: Budget) -> None:
        self._store = store
        self._budget = budget
        self._deadlines = deadlines
        self._replays: dict[type, Replay] = {}
        self.table: PackedTable[int, KeyRecord] = PackedTable(
            store,
            "keys",
            int,
            KeyRecord,
            survives_restore=False,
            cost=Cost(
                ACCOUNT,
                350,
                owner=lambda _, it: _owner(it.identity, it.name),
                identity=lambda _, it: it.identity,
            ),
        )
        self.lanes = Lanes(store, deadlines)
        self._numbers: dict[str, int] = store.large_index()
        self._attempts: dict[RequestId, int] = store.large_index()
        self._counts: dict[str, int] = {}
        self._bytes: dict[str, int] = {}
        deadlines.on("key", self.expire, survives_restore=False)
        deadlines.on("key-bucket", self.expire_bucket, survives_restore=False)

    def on_replay(self, reply: type[Reply], replay: Replay) -> None:
        """Register the function that updates replies of this type when they are replayed."""
        self._replays[reply] = replay

    def find(self, identity: str, name: str) -> KeyRecord | None:
        """Return the record of a key, or None if it is unused or expired."""
        number = self._numbers.get(qualified(identity, name))
        return None if number is None else self._unexpired(number)

    def _unexpired(self, number: int) -> KeyRecord | None:
        record = self.table[number]
        return record if record.ends > self._store.clock else None

    def once(
        self, envelope: Envelope, execute: Handler, savepoint: Savepoint
    ) -> Reply | Incremental[Reply]:
        """Execute the command that began at the savepoint, or replay the reply under its key.

        Raises KeyReused, LimitReached, Stale, and errors of the replay (GrantOver) or `execute`.
        """
        key = envelope.key
        assert key is not None
        name = qualified(envelope.identity, key.name)
        record = self._unexpired(self._numbers[name]) if self._numbers.get(name) else None
        if record is None:
            position = None
            if self._store.level < BUDGETED:
                self._check_capacity(envelope.identity)
            else:
                position = self.lanes.locate(envelope.identity, key.name)
            reply = execute(envelope.command, envelope)
            if isinstance(reply, Reply):
                return self._add(name, key, position, envelope, savepoint, reply)
            return then(reply, partial(self._add, name, key, position, envelope, savepoint))
        if record.command != key.command:
            raise refuse(KeyReused, field="Idempotency-Key", key=key.name)
        number = self._numbers[name]
        if record.answer:
            return self._replay(number, record, envelope)
        return self._join(number, record, envelope, execute)

    def _add(
        self,
        name: str,
        key: Key,
        position: Position | None,
        envelope: Envelope,
        savepoint: Savepoint,
        reply: Reply,
    ) -> Reply:
        """Store the first reply under a qualified `name`, or roll back if it is too large."""
        store = self._store
        if type(reply) is Queued:
            answer, ends = b"", store.time + reply.ends_in
        else:
            answer, ends = encode_reply(reply), store.time + bounds.IDEMPOTENCY_RETENTION
        if len(answer) > bounds.IDEMPOTENCY_REPLY_BYTES:
            store.rollback(savepoint)
            raise refuse(
                LimitReached,
                field="Idempotency-Key",
                limit=bounds.IDEMPOTENCY_REPLY_BYTES,
                reason="answer-size",
                size=len(answer),
            )
        identity = envelope.identity
        if envelope.command.priority and self._can_skip(key, envelope, savepoint, reply):
            return reply
        if position is not None:
            self._advance(identity, position)
        if former := self._numbers.get(name):  # expired, but not collected yet
            self.expire(former)
        attempts = (_request(envelope),) if type(reply) in _ACQUIRES else ()
        number = store.next("key")
        store.set(self._numbers, name, number)
        store.add(self._counts, identity, 1)
        record = KeyRecord(identity, key.name, key.command, answer, ends, attempts)
        store.put(self.table, number, record)
        if attempts and envelope.seq:
            store.set(self._attempts, attempts[0], number)
        store.add(self._bytes, "all", record.size())
        if answer:
            self._arm(number, ends)
        return reply

    def _advance(self, identity: str, position: Position) -> None:
        """Move a lane to a new key, and delete the previous one unless it still waits."""
        self.lanes.advance(identity, position)
        number = position.previous and self._numbers.get(qualified(identity, position.previous))
        if number and (record := self.table[number]).answer:
            self._forget(number, record)

    def _can_skip(self, key: Key, envelope: Envelope, savepoint: Savepoint, reply: Reply) -> bool:
        """Return whether the key of a command that the budget never rejects can stay unused.

        Renewals and repeated votes could otherwise exceed their caller's share without bound, and
        executing them again is harmless. Any other such command ends work, so it cannot recur.
        """
        store = self._store
        is_repeat = type(reply) is TransactionAnswer and store.change_count() == savepoint[0]
        if not (is_repeat or type(envelope.command) in _RENEWALS) or store.level < BUDGETED:
            return False
        identity = envelope.identity
        return self._budget.has_used_share(ACCOUNT, _owner(identity, key.name), identity)

    def _arm(self, number: int, ends: int) -> None:
        """Schedule the collection of a key that has its reply."""
        if self._store.level < KEY_BUCKETS:
            self._deadlines.arm(("key", number), ends)
        else:
            rounded = ceil(ends / ROUNDING) * ROUNDING
            self._deadlines.arm_by(("key-bucket", number // BUCKET), rounded)

    def _replay(self, number: int, record: KeyRecord, envelope: Envelope) -> Replayed:
        reply = decode_reply(record.answer)
        assert isinstance(reply, Reply)
        replay = self._replays.get(type(reply))
        if replay is not None:
            reply = replay(reply, envelope, record.attempts)
        if record.attempts:
            self._replace(
                number, _with_attempts(record, joined(record.attempts, _request(envelope))), record
            )
        return Replayed(encode_reply(reply))

    def _join(
        self, number: int, record: KeyRecord, envelope: Envelope, execute: Handler
    ) -> Incremental[Replayed]:
        left = record.ends - self._store.time
        command = msgspec.structs.replace(envelope.command, wait=left)
        reply = yield from as_incremental(execute(command, envelope))
        assert isinstance(reply, Queued), "the same holder joins its own wait"
        self._replace(
            number, _with_attempts(record, joined(record.attempts, _request(envelope))), record
        )
        return Replayed(encode_reply(reply))

    def settle(self, requests: tuple[RequestId, ...], reply: Reply | RaftcoordError) -> None:
        """Update the keys of requests that finished waiting or were cancelled."""
        for request in requests:
            number = self._attempts.get(request)
            if number is None:
                continue
            record = self.table[number]
            if isinstance(reply, RaftcoordError):
                rest = tuple([other for other in record.attempts if other != request])
                if rest:
                    self._replace(number, _with_attempts(record, rest), record)
                else:
                    self._forget(number, record)
            elif not record.answer:
                ends = self._store.time + bounds.IDEMPOTENCY_RETENTION
                answered = msgspec.structs.replace(record, answer=encode_reply(reply), ends=ends)
                self._replace(number, answered, record)
                self._arm(number, ends)

    def expire(self, number: int) -> None:
        """Delete a key after its ten minutes."""
        self._forget(number, self.table[number])

    def expire_bucket(self, bucket: int) -> None:
        """Delete the expired keys of a bucket, and schedule the collection of the others."""
        self._deadlines.disarm(("key-bucket", bucket))
        for number in range(bucket * BUCKET, (bucket + 1) * BUCKET):
            record = self.table.get(number)
            if record is None or not record.answer:  # the end of its wait settles the key
                continue
            if record.ends <= self._store.clock:
                self._forget(number, record)
            else:
                self._arm(number, record.ends)

    def rebuild(self) -> Iterator[None]:
        """Rebuild the indexes from the table, in steps."""
        for numbers, records in self.table.scan():
            for number, record in zip(numbers, records, strict=True):
                self._numbers[qualified(record.identity, record.name)] = number
                self._counts[record.identity] = self._count(record.identity) + 1
                self._bytes["all"] = self._size() + record.size()
                self._attempts.update(
                    (request, number) for request in record.attempts if request.seq
                )
            yield

    def _check_capacity(self, identity: str) -> None:
        if self._count(identity) >= bounds.IDEMPOTENCY_KEYS:
            raise _full("keys", bounds.IDEMPOTENCY_KEYS)
        if self._size() >= bounds.IDEMPOTENCY_BYTES:
            raise _full("key-bytes", bounds.IDEMPOTENCY_BYTES)

    def _count(self, identity: str) -> int:
        return self._counts.get(identity) or 0

    def _size(self) -> int:
        return self._bytes.get("all") or 0

    def _replace(self, number: int, record: KeyRecord, former: KeyRecord) -> None:
        store, before = self._store, former.attempts
        store.put(self.table, number, record, former)
        for request in before:
            if request not in record.attempts:
                store.unset(self._attempts, request)
        for request in record.attempts:
            if request.seq and request not in before:  # without a number it cannot be cancelled
                store.set(self._attempts, request, number)
        grown = record.size() - former.size()
        if grown:
            store.add(self._bytes, "all", grown)

    def _forget(self, number: int, record: KeyRecord) -> None:
        store = self._store
        store.delete(self.table, number, record)
        store.unset(self._numbers, qualified(record.identity, record.name))
        for request in record.attempts:
            store.unset(self._attempts, request)
        store.add(self._counts, record.identity, -1)
        store.add(self._bytes, "all", -record.size())
        self._deadlines.disarm(("key", number))


UNTRACKED = RequestId("", 0, 0)
"""Replaces the attempts when there are too many to track. Their grant cannot be cancelled."""


def joined(attempts: tuple[RequestId, ...], request: RequestId) -> tuple[RequestId, ...]:
    """Return the attempts with one more request."""
    if UNTRACKED in attempts:
        return attempts
    return (*attempts, request) if len(attempts) < LockBounds.JOINED_REQUESTS else (UNTRACKED,)


def _owner(identity: str, name: str) -> str:
    return lane_owner(identity) if name.startswith(bounds.LANE_PREFIX) else identity


def _with_attempts(record: KeyRecord, attempts: tuple[RequestId, ...]) -> KeyRecord:
    return KeyRecord(
        record.identity, record.name, record.command, record.answer, record.ends, attempts
    )


def _request(envelope: Envelope) -> RequestId:
    return RequestId(envelope.gateway, envelope.boot, envelope.seq)


def _full(reason: str, limit: int) -> LimitReached:
    return refuse(LimitReached, field="Idempotency-Key", limit=limit, retry_after=60, reason=reason)
