"""etcd's watch: one per request. `server.grpc.watches` puts many on one stream.

The revision in a message's header is one up to which the watcher has received every event, because
clients such as APISIX resume after it. etcd itself reports its current revision, which skips events
of a watcher that is more than 1,000 revisions behind.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from operator import attrgetter
from typing import Any, Final

from raftcoord.commands import CommitKeys, ReadKeys
from raftcoord.errors import NotReady, RaftcoordError, RevisionForgotten
from raftcoord.machine.keys.history import EMPTY_VERSION
from raftcoord.machine.keys.records import KeyChange, unpack_optional
from raftcoord.server.context import AppContext
from raftcoord.server.gateway.watches.keys import KeyWatch
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import JSON, NO_STORE, Response
from raftcoord.server.handling.streaming import Message as StreamMessage
from raftcoord.server.handling.submit import authorize, reauthorize
from raftcoord.server.routes.etcd.encoding import Body, encoding_of
from raftcoord.server.routes.etcd.wire import (
    Code,
    Message,
    enum_name,
    etcd_error,
    header,
    key_value,
    stream_error,
)
from raftcoord.server.routes.keys.values import YieldMeter
from raftcoord.shared.incremental import Incremental

_FILTERS: Final = ("NOPUT", "NODELETE")
NO_WATCH: Final = -1
"""The id in a rejection, and in a report of all watches' progress."""
MESSAGE_BYTES: Final = 1 << 20
"""Size from which a message is split if possible. Many gRPC clients accept at most 4 MiB."""
PREVIOUS_BYTES: Final = 2 << 20
"""Bytes of `prev_kv` per revision, after which it is omitted, as etcd does if it lacks one. The
keys of a lease can have 256 MiB, which would take seconds to encode."""


async def watch(context: AppContext, request: Request, body: Message) -> Body | Response:
    """Stream the changes of a range. The value of the response is the `Watch`."""
    if "progress_request" in body:
        await context.gateway.confirm()
        return {"result": {"header": header(context), "watch_id": str(NO_WATCH)}}
    if "create_request" not in body:
        raise etcd_error(Code.UNIMPLEMENTED, "raftcoord serves one create_request per watch")
    create = body.child("create_request")
    span = create.span(create.data("key") or b"\0")
    messages = Watch(context, request, create, CommitKeys((ReadKeys(span),)))
    start = create.integer("start_revision")
    await authorize(context, request, messages.read)
    # etcd3gw ignores the status of the response, so it would not notice a rejection as overload.
    revision = await context.gateway.confirm()
    reauthorize(context, request, messages.read)
    since = start - 1 if start > 0 else context.machine.key_store.version
    messages.begin(
        context.gateway.watches.of_keys.open(span, since, request.caller.identity), start
    )
    return Response(
        messages,
        revision,
        headers=NO_STORE,
        messages=messages,
        media=JSON,
        last_line=messages.last_line,
    )


class Watch:
    """The messages of a watch. It ends after one that cancels it.

    Args:
        read: a command with the permission that the watcher needs.
    """

    def __init__(
        self, context: AppContext, request: Request, create: Message, read: CommitKeys
    ) -> None:
        self.read = read
        self._context = context
        self._request = request
        self._filters = frozenset(
            enum_name("filters", one, _FILTERS) for one in create.items("filters")
        )
        self._shows_previous = create.flag("prev_kv")
        self._shows_progress = create.flag("progress_notify")
        self._id = create.integer("watch_id")
        self._pending: list[StreamMessage] = []
        self._encoding = encoding_of(request)
        self._wants_fragments = self._encoding.has_fragments and create.flag("fragment")
        self.is_cancelled = self._is_reading = False

    def begin(self, cursor: KeyWatch, start: int) -> None:
        """Queue the first messages of a watch from the revision `start`, or from now if it is 0."""
        self._watch, created = cursor, {"created": True}
        self._delivered = cursor.seen  # the cursor runs ahead while a batch is being sent
        cursor.needs_old = self._shows_previous
        if cursor.span.start >= cursor.span.end:
            reason = "mvcc: watcher range is empty"
            self._pending.append(
                self.cancel(**created, watch_id=str(NO_WATCH), cancel_reason=reason)
            )
            return
        self._pending.append(self._mark(created))
        if 0 < start < self._context.machine.key_store.compacted:
            self._pending.append(self._cancel_as_compacted())

    async def next(self) -> list[StreamMessage]:
        while not self._pending:
            if self.is_cancelled:
                raise NotReady("the watch was cancelled", reason="cancelled")
            self._is_reading, self._delivered = True, self._watch.seen
            try:
                found = await self._watch.follow(self._context.gateway.confirm)
            except RevisionForgotten:
                return [self._cancel_as_compacted()]
            finally:
                self._is_reading = False
            messages = await self._of_batch(found) if found else []
            reauthorize(self._context, self._request, self.read)
            if messages:
                return messages
            if self._shows_progress and not found:
                self._delivered = self._watch.seen
                return [self._mark({})]
        pending, self._pending = self._pending, []
        return pending

    def last_line(self, error: RaftcoordError) -> dict[str, Any] | None:
        """Return the line that reports the end of the watch; None after it was cancelled."""
        return None if self.is_cancelled else stream_error(error)

    def is_current(self) -> bool:
        """Return whether the reader has taken all events that this node has, and waits for more.

        A watch that starts in the future is not current: it must not resume from the present.
        """
        return self._is_reading and self._watch.reached == self._context.machine.key_store.version

    async def _of_batch(self, changes: list[KeyChange]) -> list[StreamMessage]:
        """Return the messages of a batch. Only its last revision can be large."""
        if self._watch.batch.size <= MESSAGE_BYTES:
            return await self._of_changes(changes)
        last = bisect_left(changes, changes[-1].version, key=attrgetter("version"))
        earlier = await self._of_changes(changes[:last]) if last else []
        return earlier + await self._of_changes(changes[last:])

    async def _of_changes(self, changes: list[KeyChange]) -> list[StreamMessage]:
        """Return a message or its fragments with these events, unless all are filtered out."""
        version, run = changes[-1].version, self._context.pacer.run
        form = self._encoding, self._filters, self._shows_previous, version
        pieces = await self._watch.batch.encoded(form, lambda: run(self._encode(changes)))
        messages: list[StreamMessage] = []
        events: list[bytearray] = []
        for piece in filter(None, pieces):
            if self._wants_fragments and sum(map(len, events)) > MESSAGE_BYTES:
                messages.append(self._message(changes[0].version - 1, {"fragment": True}, events))
                events = []
            events.append(piece)
        return [*messages, self._message(version, {}, events)] if events else []

    def _encode(self, changes: list[KeyChange]) -> Incremental[list[bytearray]]:
        """Return the encoded events in pieces, each of which has whole events."""
        pieces, meter = [bytearray()], YieldMeter()
        for number, (event, size) in enumerate(self._events(changes)):
            if meter.is_full_before(size):
                pieces.append(bytearray())
                yield
            pieces[-1] += self._encoding.event(event, is_first=not number)
        return pieces

    def _events(self, changes: list[KeyChange]) -> Iterator[tuple[dict[str, Any], int]]:
        """Yield the events, each with the bytes of its entries."""
        for version, group in groupby(changes, attrgetter("version")):
            before: dict[bytes, Any] = {}  # `prev_kv` is the key before the whole revision
            previous_left = PREVIOUS_BYTES if self._shows_previous else 0
            for change in group:
                key, new = change.key, unpack_optional(change.new)
                packed = before.setdefault(key, change.old)
                if ("NODELETE" if new is None else "NOPUT") in self._filters:
                    continue
                event: dict[str, Any]
                if new is None:
                    event = {"type": "DELETE", "kv": {"key": key, "mod_revision": str(version)}}
                else:
                    event = {"kv": key_value(key, new)}
                previous_left -= len(packed)
                if previous_left >= 0 and (old := unpack_optional(packed)) is not None:
                    event["prev_kv"] = key_value(key, old)
                yield event, len(change.new) + len(packed)

    def _cancel_as_compacted(self) -> StreamMessage:
        """Name the compacted revision, or a later one if the history no longer begins there."""
        keys = self._context.machine.key_store
        revision = max(keys.compacted, keys.history.oldest + 1)
        position = keys.history.position_after
        with suppress(RevisionForgotten):  # positions, since a new cluster skips many revisions
            if keys.compacted and position(keys.compacted - 1) == position(revision - 1):
                revision = keys.compacted
        return self.cancel(compact_revision=str(revision))

    def cancel(self, **fields: Any) -> StreamMessage:
        """Return the message that ends the watch, with further fields."""
        self.is_cancelled = True
        return self._mark({"canceled": True, **fields})

    def _mark(self, fields: dict[str, Any]) -> StreamMessage:
        """Return a message without events, at the revision that the watcher has reached."""
        seen = min(self._delivered, self._context.machine.key_store.version)
        return self._message(max(seen, EMPTY_VERSION), fields)

    def _message(
        self, version: int, fields: Body, events: Sequence[bytearray] = ()
    ) -> StreamMessage:
        named = {"watch_id": str(self._id)} if self._id else {}
        value = {"header": header(self._context, version), **named, **fields}
        return StreamMessage("", "", self._encoding.streamed("WatchResponse", value, events))

    def close(self) -> None:
        self._watch.close()
