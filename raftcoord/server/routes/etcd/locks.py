"""etcd's routes for locks and elections, which are `queues` of keys."""

from typing import Final

from msgspec import structs

from raftcoord.commands import (
    Choice,
    CommitKeys,
    Comparison,
    DeleteKeys,
    KeyBounds,
    KeysCommitted,
    OpenSession,
    PutKey,
    SessionOpened,
    Span,
)
from raftcoord.errors import RevisionForgotten
from raftcoord.machine.keys.records import Entry, unpack_optional
from raftcoord.server.context import AppContext
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import JSON, NO_STORE, Response
from raftcoord.server.handling.streaming import Message as StreamMessage
from raftcoord.server.handling.submit import authorize, reauthorize
from raftcoord.server.routes.etcd.encoding import Body, encoding_of
from raftcoord.server.routes.etcd.queues import Contender, Queue
from raftcoord.server.routes.etcd.requests import check_size, put_of
from raftcoord.server.routes.etcd.wire import (
    Code,
    Message,
    etcd_error,
    execute,
    header,
    key_value,
    stream_error,
)
from raftcoord.server.routes.keys.values import ValueParser

DEFAULT_TTL: Final = 60_000
"""Milliseconds of the lease that a call without one gets, as in etcd. The node never renews it."""
NAME_BYTES: Final = KeyBounds.KEY_BYTES - len("/-8000000000000000")


async def lock(context: AppContext, request: Request, message: Message) -> Body:
    """Wait for a lock."""
    own, _ = await _acquire(context, request, message)
    return {"header": header(context), "key": own.key}


async def unlock(context: AppContext, request: Request, message: Message) -> Body:
    """Release a lock by deleting its key."""
    command = CommitKeys((DeleteKeys(_span_of_key(message)),))
    reply = await execute(context, request, command, KeysCommitted)
    return {"header": header(context, reply.version)}


async def campaign(context: AppContext, request: Request, message: Message) -> Body:
    """Wait for the leadership of an election."""
    own, lease = await _acquire(context, request, message)
    leader = {"name": _name(message), "key": own.key, "rev": str(own.created), "lease": str(lease)}
    return {"header": header(context), "leader": leader}


async def proclaim(context: AppContext, request: Request, message: Message) -> Body:
    """Replace the leader's value."""
    leader = message.child("leader")
    put = put_of(leader.key(), message.data("value"), 0, ValueParser())
    reply = await _as_leader(context, request, leader, structs.replace(put, keep_lifetime=True))
    if any(reply.failed):
        raise etcd_error(Code.UNKNOWN, "not leader", source="election")
    return {"header": header(context, reply.version)}


async def resign(context: AppContext, request: Request, message: Message) -> Body:
    """End a leadership, unless it has ended already."""
    leader = message.child("leader")
    reply = await _as_leader(context, request, leader, DeleteKeys(_span_of_key(leader)))
    return {"header": header(context, reply.version)}


async def get_leader(context: AppContext, request: Request, message: Message) -> Body:
    """Get the leader's key and value."""
    queue = Queue(context, request, _name(message))
    await authorize(context, request, queue.read)
    await context.gateway.read(lambda: None)
    leader = await queue.first()
    reauthorize(context, request, queue.read)
    if leader is None:
        raise etcd_error(Code.UNKNOWN, "no leader", source="election")
    return {"header": header(context), "kv": key_value(leader.key, queue.entry(leader.key))}


async def observe(context: AppContext, request: Request, message: Message) -> Response:
    """Stream the leader's key and value, now and after each change."""
    queue = Queue(context, request, _name(message))
    await authorize(context, request, queue.read)
    revision = await context.gateway.confirm()
    reauthorize(context, request, queue.read)
    leaders = _Leaders(context, request, queue)
    return Response(
        None, revision, headers=NO_STORE, messages=leaders, media=JSON, last_line=stream_error
    )


def _name(message: Message) -> bytes:
    return check_size("name", message.data("name"), NAME_BYTES)


def _span_of_key(message: Message) -> Span:
    return Span.of_key(check_size("key", message.key(), KeyBounds.KEY_BYTES))


async def _acquire(
    context: AppContext, request: Request, message: Message
) -> tuple[Contender, int]:
    """Wait for the first place of a queue. Return the caller's key and lease."""
    name, lease = _name(message), message.integer("lease")
    if not lease:
        lease = (await execute(context, request, OpenSession(DEFAULT_TTL), SessionOpened)).id
        request.submitted = False  # a denial of the next command still has to be audited
    put = put_of(b"%b/%x" % (name, lease), message.data("value"), lease, ValueParser())
    return await Queue(context, request, name).acquire(put), lease


async def _as_leader(
    context: AppContext, request: Request, leader: Message, operation: PutKey | DeleteKeys
) -> KeysCommitted:
    """Run an operation if the leader's key is still the one that won the election."""
    is_same = Comparison(_span_of_key(leader), "created", "=", (leader.integer("rev"),))
    command = CommitKeys((Choice((is_same,), (operation,)),))
    return await execute(context, request, command, KeysCommitted)


class _Leaders:
    """The messages of `observe`. As in etcd, a very short leadership may be skipped."""

    def __init__(self, context: AppContext, request: Request, queue: Queue) -> None:
        self._context = context
        self._request = request
        self._queue = queue
        self._leader: bytes | None = None
        version, identity = context.machine.key_store.version, request.caller.identity
        self._watch = context.gateway.watches.of_keys.open(queue.span, version, identity)

    async def next(self) -> list[StreamMessage]:
        messages: list[StreamMessage] = []
        while not messages:
            messages = await self._new_leader() or await self._proclamations()
            reauthorize(self._context, self._request, self._queue.read)
        return messages

    async def _new_leader(self) -> list[StreamMessage]:
        if self._leader is not None:
            return []
        first = await self._queue.first()
        self._watch.seen = self._context.machine.key_store.version
        if first is None:
            return []
        self._leader = first.key
        return [self._message(first.key, self._queue.entry(first.key))]

    async def _proclamations(self) -> list[StreamMessage]:
        """Wait for changes of the queue, and return those of the leader's value."""
        try:
            changes = await self._watch.follow(self._queue.confirm)
        except RevisionForgotten:
            self._leader = None
            return []
        messages = []
        for change in changes:
            if change.key == self._leader:
                if (entry := unpack_optional(change.new)) is None:
                    self._leader = None
                else:
                    messages.append(self._message(change.key, entry))
        return messages

    def _message(self, key: bytes, entry: Entry) -> StreamMessage:
        value = {"header": header(self._context), "kv": key_value(key, entry)}
        return StreamMessage("", "", encoding_of(self._request).streamed("LeaderResponse", value))

    def close(self) -> None:
        self._watch.close()
