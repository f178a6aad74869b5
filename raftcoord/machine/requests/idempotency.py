"""Callers' own keys for their writes: what was done under a key is done once.

The rules:

- A key belongs to its caller's identity and to one command. The same command under it again gets
  the first answer; another one is refused.
- What was refused changed nothing and is not remembered: the key is as new. The same holds for an
  acquire that was taken back, and for a wait that ended in vain.
- While its first attempt waits in a queue, a repeat joins that wait and ends with it.
- A key is kept for ten minutes from its answer, never less: where there is no room for more, a new
  one is refused.

An answer is repeated word for word but for time: how long something lives is said anew, and a
grant that is over is refused. Who gets a grant again has it as much as who got it first: it is
given back when all of them have gone away.

The request ids of gateways (`answers`) are another matter: they end with the gateway's own retries.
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
"""Makes the present answer of the first one, for another attempt beside these; raises where it is
over."""

OVERHEAD = 1_024
"""Bytes that a key takes beside what it holds; 700 to 920 were measured."""


class Kept(Record, frozen=True):
    """What was done under a key.

    Args:
        command: the digest of its command.
        answer: the first answer; empty while it waits in a queue.
        ends: cluster time at which the key is forgotten, or that wait ends.
        attempts: who waits for the grant, or has it; empty for all but acquires.
    """

    identity: str
    name: str
    command: bytes
    answer: bytes
    ends: int
    attempts: tuple[RequestId, ...]

    def size(self) -> int:
        """Bytes it takes, about."""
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
        """What is known of a key; None where it is as new."""
        number = self._numbers.get((identity, name))
        kept = None if number is None else self.table.rows[number]
        return kept if kept is not None and kept.ends > self._ledger.clock else None

    def once(self, envelope: Envelope, carry_out: Callable[[Any, Envelope], Reply]) -> Reply:
        """Carry the command out, unless its key knows the answer.

        Raises:
            KeyReused, LimitReached; GrantOver and others of `again`; what `carry_out` raises.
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
        if former is not None:  # over, but not collected yet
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
        """These requests are not waiting any more, or were taken back."""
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
        """Its ten minutes are over."""
        self._forget(number)

    def rebuild(self) -> None:
        """Make the indexes from the table."""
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
"""Stands for more attempts than are kept apart: nobody can take their grant back."""


def joined(attempts: tuple[RequestId, ...], request: RequestId) -> tuple[RequestId, ...]:
    """These and one more."""
    if ANYBODY in attempts:
        return attempts
    return (*attempts, request) if len(attempts) < bounds.JOINED_REQUESTS else (ANYBODY,)


def _named(attempts: tuple[RequestId, ...]) -> list[RequestId]:
    """Those that can be taken back."""
    return [request for request in attempts if request.seq]


def _with(kept: Kept, attempts: tuple[RequestId, ...]) -> Kept:
    return Kept(kept.identity, kept.name, kept.command, kept.answer, kept.ends, attempts)


def _request(envelope: Envelope) -> RequestId:
    return RequestId(envelope.gateway, envelope.boot, envelope.seq)


def _full(reason: str, limit: int) -> LimitReached:
    return refuse(LimitReached, field="Idempotency-Key", limit=limit, retry_after=60, reason=reason)
