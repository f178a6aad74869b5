"""Request deduplication: stored replies keep a gateway's retries from executing twice.

A request id is (gateway, boot, seq): the node, its incarnation and an increasing number. Each
request carries `low`, the lowest number for which the gateway still awaits the outcome; replies
below it are dropped. Requests beyond a fixed window above `low` are rejected, which bounds the
table. Requests below `low` or from an earlier boot are late duplicates, and are rejected too.

A waiting acquire gets `Queued`. When the wait ends, the final reply replaces the stored one.

The replies to a batch are stored together under the batch's number. `Queued` is also stored under
its command's number, so that the final reply can replace it.

Source: Ongaro, Consensus: Bridging Theory and Practice (2014) §6.3.
"""

from collections.abc import Callable
from itertools import repeat
from typing import Any

from raftcoord.commands import (
    Batch,
    BatchDone,
    Envelope,
    Queued,
    Replayed,
    Reply,
    bounds,
    decode_reply,
    encode_reply,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import Overloaded, RaftcoordError, Stale
from raftcoord.machine.events import RequestId
from raftcoord.machine.resource import Resource
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import Record, Store, Table

CHANGING = (Queued, Replayed)
"""Replies within a batch that are also stored separately, because they change when a wait ends.

`Replayed` can mean that a retry with an idempotency key joined the wait of the first attempt.
"""


class Gateway(Record, frozen=True):
    """State of a gateway. `seen` is the cluster time of its last request."""

    boot: int
    low: int
    seen: int


class RequestDedup(Resource):
    """Tables of gateways and their stored replies."""

    def __init__(self, store: Store, deadlines: Deadlines) -> None:
        self._store = store
        self._deadlines = deadlines
        # Not charged: at level 1, builds may have stored error messages of different lengths.
        free = Cost(row=0)
        self.gateways: Table[str, Gateway] = Table(
            store, "gateways", str, Gateway, survives_restore=False, cost=free
        )
        self.replies: Table[tuple[str, int], bytes] = Table(
            store, "answers", tuple[str, int], bytes, survives_restore=False, cost=free
        )
        self._sizes: dict[str, int] = {}
        self.on_settle: Callable[[tuple[RequestId, ...], Reply | RaftcoordError], None] = _ignore
        deadlines.on("gateway", self.expire, survives_restore=False)

    def begin(self, envelope: Envelope) -> Reply | RaftcoordError | None:
        """Return the stored reply or a rejection, or None if the request should be executed.

        A new request updates the gateway's boot and `low` and drops the replies below, even if it
        is then rejected. Otherwise a gateway with too many stored replies could never recover.
        """
        gateway = self.gateways.rows.get(envelope.gateway)
        low = envelope.low
        if gateway is not None and envelope.boot <= gateway.boot:
            if envelope.boot < gateway.boot or envelope.seq < gateway.low:
                return _stale(envelope)
            stored = self.replies.rows.get((envelope.gateway, envelope.seq))
            if stored is not None:
                return decode_reply(stored)
            low = max(low, gateway.low)
        if envelope.seq < low:
            return _stale(envelope)
        if envelope.seq - low >= bounds.STORED_ANSWERS:
            return refuse(Overloaded, retry_after=1, reason="requests")
        self._update_gateway(envelope, gateway)
        if (self._sizes.get(envelope.gateway) or 0) > bounds.STORED_ANSWER_BYTES:
            return refuse(Overloaded, retry_after=1, reason="answers")
        return None

    def low(self, gateway: str) -> int:
        """Return the lowest request number for which the gateway's replies are kept."""
        return self.gateways.rows[gateway].low

    def check_part(self, envelope: Envelope, low: int) -> Reply | RaftcoordError | None:
        """Return the reply that pre-empts a command of a new batch, or None to execute it.

        Args:
            low: the result of `low` for the batch's gateway.
        """
        if envelope.seq < low:
            return _stale(envelope)
        if stored := self.replies.rows.get((envelope.gateway, envelope.seq)):
            return decode_reply(stored)
        return None

    def replay_batch(
        self, envelope: Envelope, known: Reply | RaftcoordError
    ) -> Reply | RaftcoordError:
        """Return the replies to a duplicate batch, updated with the outcomes of its waits."""
        if not isinstance(known, BatchDone) or not isinstance(envelope.command, Batch):
            return known
        replies: list[Any] = []
        for part, reply in zip(envelope.command.parts, known.replies, strict=True):
            if isinstance(reply, CHANGING):
                stored = self.replies.get((envelope.gateway, part.seq))
                replies.append(_stale(envelope) if stored is None else decode_reply(stored))
            else:
                replies.append(reply)
        return BatchDone(known.first, tuple(replies))

    def _update_gateway(self, envelope: Envelope, gateway: Gateway | None) -> None:
        name, now = envelope.gateway, self._store.time
        if gateway is None:
            self._deadlines.arm(("gateway", name), now + bounds.GATEWAY_MEMORY)
            low = envelope.low
        elif envelope.boot > gateway.boot:
            self._drop(name, gateway.low, gateway.low + bounds.STORED_ANSWERS)
            low = envelope.low
        else:
            low = max(gateway.low, envelope.low)
            if low > gateway.low:
                self._drop(name, gateway.low, low)
        self._store.put(self.gateways, name, Gateway(envelope.boot, low, now))

    def remember(self, envelope: Envelope, reply: Reply | RaftcoordError) -> None:
        """Store the reply to a request."""
        self._put_reply(envelope.gateway, envelope.seq, reply)

    def settle(self, requests: tuple[RequestId, ...], reply: Reply | RaftcoordError) -> None:
        """Replace the stored `Queued` of these requests with their final reply."""
        self.on_settle(requests, reply)
        for request in requests:
            if request.seq and self._stored(request):
                self._put_reply(request.gateway, request.seq, reply)

    def forbid(self, request: RequestId, error: RaftcoordError) -> None:
        """Store an error as the reply to a request that has not arrived yet."""
        gateway = self.gateways.get(request.gateway)
        if gateway is None or gateway.boot != request.boot or self._stored(request):
            return
        if gateway.low <= request.seq < gateway.low + bounds.STORED_ANSWERS:
            self._put_reply(request.gateway, request.seq, error)

    def expire(self, name: str) -> None:
        """Drop a gateway that has been silent for a day, such as a removed member."""
        gateway = self.gateways.rows[name]
        forget_at = gateway.seen + bounds.GATEWAY_MEMORY
        if forget_at > self._store.clock:
            self._deadlines.arm(("gateway", name), forget_at)
            return
        self._drop(name, gateway.low, gateway.low + bounds.STORED_ANSWERS)
        self._store.delete(self.gateways, name)
        self._store.unset(self._sizes, name)
        self._deadlines.disarm(("gateway", name))

    def rebuild(self) -> None:
        """Rebuild the index from the tables."""
        for (name, _), encoded in self.replies.rows.items():
            self._sizes[name] = self._sizes.get(name, 0) + len(encoded)

    def _stored(self, request: RequestId) -> bool:
        gateway = self.gateways.get(request.gateway)
        if gateway is None or gateway.boot != request.boot:
            return False
        return self.replies.get((request.gateway, request.seq)) is not None

    def _put_reply(self, gateway: str, seq: int, reply: Reply | RaftcoordError) -> None:
        key, encoded = (gateway, seq), encode_reply(reply, self._store.level)
        before = self.replies.rows.get(key)
        grown = len(encoded) - (len(before) if before is not None else 0)
        self._store.put(self.replies, key, encoded)
        self._store.set(self._sizes, gateway, (self._sizes.get(gateway) or 0) + grown)

    def _drop(self, gateway: str, low: int, end: int) -> None:
        # All stored numbers lie in the window, so the loop is bounded even if `low` jumps. It stops
        # early once nothing is left; otherwise each gateway restart would cost a millisecond.
        freed, stored = 0, self._sizes.get(gateway) or 0
        rows = self.replies.rows
        numbers = range(low, min(end, low + bounds.STORED_ANSWERS)) if stored else ()
        for key in filter(rows.get, zip(repeat(gateway), numbers)):
            freed += len(rows[key])
            self._store.delete(self.replies, key)
            if freed == stored:
                break
        if freed:
            self._store.set(self._sizes, gateway, stored - freed)


def _ignore(requests: tuple[RequestId, ...], reply: Reply | RaftcoordError) -> None:
    """Do nothing: the default for `on_settle`."""


def _stale(envelope: Envelope) -> Stale:
    return refuse(Stale, seq=envelope.seq)
