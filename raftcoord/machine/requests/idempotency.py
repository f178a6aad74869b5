"""Idempotency keys: a command sent with a key is executed at most once.

- A key belongs to one identity and one command. A retry gets the original reply; a different
  command is rejected.
- A rejected command changed nothing, so its key stays unused. The same goes for a cancelled acquire
  and for a wait that ended without a grant.
- While the first attempt waits in a queue, a retry joins that wait and ends with it.
- A key is kept for ten minutes after its reply and is never evicted. If the table is full, new keys
  are rejected.

A replayed reply is identical except for its remaining time, and replaying a grant that has ended
fails. All attempts that received a grant share it: cancellation frees it only when all of them are
cancelled.

Request ids (`dedup`) are separate: they cover only a gateway's own retries.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from raftcoord.commands import (
    AllGranted,
    Envelope,
    Granted,
    Key,
    Queued,
    Replayed,
    Reply,
    bounds,
    decode_reply,
    encode_reply,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import KeyReused, LimitReached, RaftcoordError
from raftcoord.machine.events import RequestId
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import Record, Store, Table

Again = Callable[[Any, Envelope, tuple[RequestId, ...]], Reply]
"""Updates a stored reply for a new attempt, given the earlier ones. Raises if its grant has
ended."""

OVERHEAD = 1_024
"""Bytes of memory per key, excluding its contents; measured at 700 to 920."""


class Kept(Record, frozen=True):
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
        """Return the approximate memory use in bytes."""
        return OVERHEAD + len(self.identity) + len(self.name) + len(self.answer)


class IdempotencyKeys:
    """The table of keys, and the indexes (identity, key) → number and attempt → number."""

    def __init__(self, ledger: Store, deadlines: Deadlines, again: dict[type, Again]) -> None:
        self._ledger = ledger
        self._deadlines = deadlines
        self._again = again
        self.table: Table[int, Kept] = Table("keys", int, Kept)
        self._numbers: dict[tuple[str, str], int] = {}
        self._attempts: dict[RequestId, int] = {}
        self._counts: dict[str, int] = {}
        self._bytes: dict[str, int] = {}

    def find(self, identity: str, name: str) -> Kept | None:
        """Return the record of a key, or None if it is unused or expired."""
        number = self._numbers.get((identity, name))
        kept = None if number is None else self.table.rows[number]
        return kept if kept is not None and kept.ends > self._ledger.clock else None

    def once(self, envelope: Envelope, carry_out: Callable[[Any, Envelope], Reply]) -> Reply:
        """Execute the command, or replay the reply stored under its key.

        Raises KeyReused, LimitReached, errors of the replay (GrantOver), and errors of `execute`.
        """
        key = envelope.key
        assert key is not None
        kept = self.find(envelope.identity, key.name)
        if kept is None:
            return self._first(key, envelope, carry_out)
        if kept.command != key.command:
            raise refuse(KeyReused, field="Idempotency-Key", key=key.name)
        number = self._numbers[envelope.identity, key.name]
        if kept.answer:
            return self._repeat(number, kept, envelope)
        return self._join(number, kept, envelope, carry_out)

    def _first(
        self, key: Key, envelope: Envelope, carry_out: Callable[[Any, Envelope], Reply]
    ) -> Reply:
        self._check_room(envelope.identity)
        ledger, mark = self._ledger, self._ledger.mark()
        reply = carry_out(envelope.command, envelope)
        answer, ends = b"", ledger.time + bounds.KEY_MEMORY
        if isinstance(reply, Queued):
            ends = ledger.time + reply.ends_in
        else:
            answer = encode_reply(reply)
        if len(answer) > bounds.KEY_ANSWER_BYTES:
            ledger.undo(mark)
            raise refuse(
                LimitReached,
                field="Idempotency-Key",
                limit=bounds.KEY_ANSWER_BYTES,
                reason="answer-size",
                size=len(answer),
            )
        former = self._numbers.get((envelope.identity, key.name))
        if former is not None:  # expired, but not collected yet
            self._forget(former)
        acquired = isinstance(reply, Granted | AllGranted | Queued)
        attempts = (_request(envelope),) if acquired else ()
        kept = Kept(envelope.identity, key.name, key.command, answer, ends, attempts)
        number = ledger.next("key")
        ledger.set(self._numbers, (kept.identity, kept.name), number)
        ledger.set(self._counts, kept.identity, self._count(kept.identity) + 1)
        self._put(number, kept, None)
        if answer:
            self._deadlines.arm(("key", number), ends)
        return reply

    def _repeat(self, number: int, kept: Kept, envelope: Envelope) -> Replayed:
        reply = decode_reply(kept.answer)
        assert isinstance(reply, Reply)
        again = self._again.get(type(reply))
        if again is not None:
            reply = again(reply, envelope, kept.attempts)
        if kept.attempts:
            self._put(number, _with(kept, joined(kept.attempts, _request(envelope))), kept)
        return Replayed(encode_reply(reply))

    def _join(
        self,
        number: int,
        kept: Kept,
        envelope: Envelope,
        carry_out: Callable[[Any, Envelope], Reply],
    ) -> Replayed:
        left = kept.ends - self._ledger.time
        reply = carry_out(msgspec.structs.replace(envelope.command, wait=left), envelope)
        assert isinstance(reply, Queued), "the same holder joins its own wait"
        self._put(number, _with(kept, joined(kept.attempts, _request(envelope))), kept)
        return Replayed(encode_reply(reply))

    def settle(self, requests: tuple[RequestId, ...], reply: Reply | RaftcoordError) -> None:
        """Update the keys of requests that finished waiting or were cancelled."""
        for request in requests:
            number = self._attempts.get(request)
            if number is None:
                continue
            kept = self.table.rows[number]
            if isinstance(reply, RaftcoordError):
                rest = tuple([other for other in kept.attempts if other != request])
                if rest:
                    self._put(number, _with(kept, rest), kept)
                else:
                    self._forget(number)
            elif not kept.answer:
                ends = self._ledger.time + bounds.KEY_MEMORY
                answered = msgspec.structs.replace(kept, answer=encode_reply(reply), ends=ends)
                self._put(number, answered, kept)
                self._deadlines.arm(("key", number), ends)

    def expire(self, number: int) -> None:
        """Delete a key after its ten minutes."""
        self._forget(number)

    def rebuild(self) -> None:
        """Rebuild the indexes from the table."""
        for number, kept in self.table.rows.items():
            self._numbers[kept.identity, kept.name] = number
            self._counts[kept.identity] = self._count(kept.identity) + 1
            self._bytes["all"] = self._size() + kept.size()
            self._attempts.update(dict.fromkeys(_named(kept.attempts), number))

    def _check_room(self, identity: str) -> None:
        if self._count(identity) >= bounds.KEYS:
            raise _full("keys", bounds.KEYS)
        if self._size() >= bounds.KEYS_BYTES:
            raise _full("key-bytes", bounds.KEYS_BYTES)

    def _count(self, identity: str) -> int:
        return self._counts.get(identity) or 0

    def _size(self) -> int:
        return self._bytes.get("all") or 0

    def _put(self, number: int, kept: Kept, former: Kept | None) -> None:
        ledger, before = self._ledger, () if former is None else former.attempts
        ledger.put(self.table, number, kept)
        for request in _named(before):
            if request not in kept.attempts:
                ledger.unset(self._attempts, request)
        for request in _named(kept.attempts):
            if request not in before:
                ledger.set(self._attempts, request, number)
        grown = kept.size() - (0 if former is None else former.size())
        if grown:
            ledger.set(self._bytes, "all", self._size() + grown)

    def _forget(self, number: int) -> None:
        ledger, kept = self._ledger, self.table.rows[number]
        ledger.delete(self.table, number)
        ledger.unset(self._numbers, (kept.identity, kept.name))
        for request in _named(kept.attempts):
            ledger.unset(self._attempts, request)
        others = self._count(kept.identity) - 1
        if others:
            ledger.set(self._counts, kept.identity, others)
        else:
            ledger.unset(self._counts, kept.identity)
        ledger.set(self._bytes, "all", self._size() - kept.size())
        self._deadlines.disarm(("key", number))


ANYBODY = RequestId("", 0, 0)
"""Replaces the attempts when there are too many to track. Their grant cannot be cancelled."""


def joined(attempts: tuple[RequestId, ...], request: RequestId) -> tuple[RequestId, ...]:
    """Return the attempts with one more request."""
    if ANYBODY in attempts:
        return attempts
    return (*attempts, request) if len(attempts) < bounds.JOINED_REQUESTS else (ANYBODY,)


def _named(attempts: tuple[RequestId, ...]) -> list[RequestId]:
    """Return the attempts that can be cancelled."""
    return [request for request in attempts if request.seq]


def _with(kept: Kept, attempts: tuple[RequestId, ...]) -> Kept:
    return Kept(kept.identity, kept.name, kept.command, kept.answer, kept.ends, attempts)


def _request(envelope: Envelope) -> RequestId:
    return RequestId(envelope.gateway, envelope.boot, envelope.seq)


def _full(reason: str, limit: int) -> LimitReached:
    return refuse(LimitReached, field="Idempotency-Key", limit=limit, retry_after=60, reason=reason)
