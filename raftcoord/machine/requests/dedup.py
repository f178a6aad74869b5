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
        name, boot, seq = envelope.gateway, envelope.boot, envelope.seq
        store, gateway = self._store, self.gateways.rows.get(name)
        if gateway is not None and boot <= gateway.boot:
            if boot < gateway.boot or seq < gateway.low:
                return _stale(envelope)
            if stored := self.replies.rows.get((name, seq)):
                return decode_reply(stored)
            low = max(envelope.low, gateway.low)
        else:
            low = envelope.low
        if seq < low:
            return _stale(envelope)
        if seq - low >= bounds.STORED_ANSWERS:
            return refuse(Overloaded, retry_after=1, reason="requests")
        if gateway is None:
            self._deadlines.arm(("gateway", name), store.time + bounds.GATEWAY_MEMORY)
        elif boot > gateway.boot:
            self._drop(name, gateway.low, gateway.low + bounds.STORED_ANSWERS)
        else:
            self._drop(name, gateway.low, low)
        store.put(self.gateways, name, Gateway(boot, low, store.time))
        if (self._sizes.get(name) or 0) > bounds.STORED_ANSWER_BYTES:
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

    def remember(self, request: Envelope | RequestId, reply: Reply | RaftcoordError) -> None:
        """Store the reply to a request."""
        store, gateway = self._store, request.gateway
        key, encoded = (gateway, request.seq), encode_reply(reply, store.level)
        size = (self._sizes.get(gateway) or 0) + len(encoded)
        if replaced := self.replies.rows.get(key):
            size -= len(replaced)
        store.put(self.replies, key, encoded)
        store.set(self._sizes, gateway, size)

    def settle(self, requests: tuple[RequestId, ...], reply: Reply | RaftcoordError) -> None:
        """Replace the stored `Queued` of these requests with their final reply."""
        self.on_settle(requests, reply)
        for request in requests:
            if request.seq and self._stored(request):
                self.remember(request, reply)

    def forbid(self, request: RequestId, error: RaftcoordError) -> None:
        """Store an error as the reply to a request that has not arrived yet."""
        gateway = self.gateways.get(request.gateway)
        if gateway is None or gateway.boot != request.boot or self._stored(request):
            return
        if gateway.low <= request.seq < gateway.low + bounds.STORED_ANSWERS:
            self.remember(request, error)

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

    def _drop(self, gateway: str, low: int, end: int) -> None:
        """Drop the stored replies with numbers from `low` up to, but not including, `end`."""
        # All stored numbers lie in the window, so the loop is bounded even if `low` jumps. It stops
        # early once nothing is left; otherwise each gateway restart would cost a millisecond.
        if not (stored := self._sizes.get(gateway)):
            return
        rows, left = self.replies.rows, stored
        keys = zip(repeat(gateway, bounds.STORED_ANSWERS), range(low, end), strict=False)
        for key in filter(rows.get, keys):
            left -= len(rows[key])
            self._store.delete(self.replies, key)
            if not left:
                break
        if left < stored:
            self._store.set(self._sizes, gateway, left)


def _ignore(requests: tuple[RequestId, ...], reply: Reply | RaftcoordError) -> None:
    """Do nothing: the default for `on_settle`."""


def _stale(envelope: Envelope) -> Stale:
    return refuse(Stale, seq=envelope.seq)
