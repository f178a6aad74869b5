"""/v1/watch and /v1/stream: the routes that keep their connection open.

The WebSocket protocol of /v1/stream is implemented in `server.connections.stream`.
"""

from functools import partial
from typing import Annotated, Any

from aiohttp.web import WebSocketResponse
from multidict import CIMultiDict

from raftcoord.commands import Need, transaction_need
from raftcoord.commands.access import NOBODY, Caller
from raftcoord.errors import Malformed, NotReady, RevisionForgotten
from raftcoord.machine import COLLECTIONS, Event
from raftcoord.machine.events import TransactionEvent
from raftcoord.machine.transactions.events import TRANSACTIONS
from raftcoord.server.context import (
    MAX_PAGE_SIZE,
    AppContext,
    ListQuery,
)
from raftcoord.server.gateway.gateway import SUBMIT_TIMEOUT
from raftcoord.server.gateway.watches.feed import Watch
from raftcoord.server.handling import queries
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import NO_STORE, Response
from raftcoord.server.handling.route import FULL_ADMIN, Untyped
from raftcoord.server.handling.streaming import EVENTS, Message
from raftcoord.server.routes import declare
from raftcoord.server.routes.declare import LISTS
from raftcoord.server.routes.transactions.views import may_read_transaction
from raftcoord.validation import fields

HEARTBEAT = 15.0
MAX_AHEAD = 1 << 20
"""Revisions by which a position may exceed the current one. No cluster advances this far while a
watch waits for its position, so a higher one comes from another cluster."""


class _Watch(queries.Query):
    """The events that a watch asks for.

    Attributes:
        prefix: only events whose path starts with this text, such as `locks/orders`. Default: all.
        since: start after this revision; 0 asks for all events. Default: start now.
    """

    prefix: Annotated[str, queries.TEXT] = ""
    # Parsed by the handler, and only if no Last-Event-ID replaces it.
    since: Annotated[str | None, queries.Parameter(schema=queries.integer().schema)] = None


async def watch(context: AppContext, request: Request, params: _Watch) -> Response:
    """Stream every change in order and exactly once, from any retained revision."""
    prefix = params.prefix
    for part in prefix.split("/", 1):
        if part:
            fields.text("prefix", part)
    if prefix.startswith("keys/"):
        raise Malformed(
            "keys have a watch of their own: /v1/keys:watch, or client.keys.watch",
            field="prefix",
            allowed="the paths of all resources but keys",
        )
    cluster, last = context.status().cluster, request.headers.get("Last-Event-ID", "")
    ancestors = [lost.cluster for lost in context.machine.transactions.ancestors]
    # A client that watched the cluster this one was restored from has to resync, but can go on.
    origin = last.rpartition(":")[0]
    needs_resync = origin in ancestors and origin != cluster
    since = None if needs_resync else _resume_revision(last, cluster)
    if since is None and not needs_resync and params.since is not None:
        since = fields.integer("since", params.since)
    # A partitioned node must reject the watch: its silence would look as if nothing had changed.
    _, now = await context.gateway.read(lambda: None)
    first = context.machine.founding.first_revision
    if since is not None and last:
        # A node has sent this id, so it is from an earlier cluster of this name if out of range.
        needs_resync = not first <= since <= now
    elif since == 0 and not ancestors:
        since = first  # 0 asks for all events
    if since is None or needs_resync:
        since = now
    elif not first <= since <= now + MAX_AHEAD:
        raise RevisionForgotten(
            f"revision {since} is not of this cluster, which is at {now}; read the state and watch"
            " from its revision",
            revision=since,
            oldest=context.machine.feed.forgotten,
        )
    await context.gateway.reads.wait_for_revision(since, SUBMIT_TIMEOUT)
    subscription = context.gateway.watches.open(prefix, since, request.caller.identity)
    subscription.may_read = partial(_may_read, context, request)
    messages = _Messages(context, subscription, cluster, request, needs_resync=needs_resync)
    return Response(None, since, headers=NO_STORE, messages=messages)


def _may_read(context: AppContext, request: Request, event: Event) -> bool:
    """Return whether the caller may see an event. The path of a transaction lacks its name."""
    data = event.data
    return type(data) is not TransactionEvent or may_read_transaction(context, request, data.name)


def _resume_revision(last: str, cluster: str) -> int | None:
    """Return the revision in a Last-Event-ID of this cluster; None if the header is empty."""
    if not last:
        return None
    origin, _, revision = last.rpartition(":")
    if origin != cluster:
        raise RevisionForgotten(
            "Last-Event-ID is from another cluster; read the state and watch from its revision",
            revision=0,
            oldest=0,
        )
    return fields.integer("Last-Event-ID", revision)


class _Messages:
    """The messages of a watch: its start revision, then every change.

    If `needs_resync` is set, the first message is the current state instead.
    """

    def __init__(
        self,
        context: AppContext,
        subscription: Watch,
        cluster: str,
        request: Request,
        *,
        needs_resync: bool,
    ) -> None:
        self._context = context
        self._subscription = subscription
        self._cluster = cluster
        self._request = request
        self._needs_resync = needs_resync
        self._started = False

    async def next(self) -> list[Message]:
        subscription = self._subscription
        if self._needs_resync:
            return await self._resync()
        if not self._started:
            self._started = True
            return [self._message("", subscription.seen, None)]
        try:
            found = await subscription.next(HEARTBEAT)
        except RevisionForgotten:
            return await self._resync()
        if not found:
            # Distinguish an idle cluster from a partition: without a leader, this ends the watch.
            await self._context.gateway.confirm()
            return [self._message("", subscription.seen, None)]
        return [
            self._message("", revision, {"revision": revision, "events": changes})
            for revision, changes in found
        ]

    async def _resync(self) -> list[Message]:
        context, request = self._context, self._request
        # The lists depend on the caller, which is unknown if access control began after the watch.
        context.auth.check(context.gateway, request, request.route)
        state = await current_state(context, self._subscription.prefix, request.caller)
        self._started, self._needs_resync, self._subscription.seen = True, False, state["revision"]
        return [self._message("resync", self._subscription.seen, state)]

    def _message(self, kind: str, revision: int, value: Any) -> Message:
        return Message(kind, f"{self._cluster}:{revision}", value)

    def close(self) -> None:
        self._subscription.close()


async def current_state(
    context: AppContext, prefix: str, caller: Caller = NOBODY
) -> dict[str, Any]:
    """Return everything under a prefix, as the list routes show it to the caller.

    Stale reads never wait, so all lists have the same revision. `complete` is False if a list has
    more than one page.
    """
    state: dict[str, Any] = {}
    revision, complete = context.gateway.watches.revision, True
    for collection, (handler, schema) in LISTS.items():
        if not f"{collection}/".startswith(prefix) and not prefix.startswith(f"{collection}/"):
            continue
        given: dict[str, Any] = {"limit": MAX_PAGE_SIZE, "consistency": "stale"}
        if issubclass(schema, ListQuery):
            given["prefix"] = prefix.partition("/")[2]
        request = Request("GET", "", CIMultiDict(), caller=caller)
        response = await handler(context, request, schema(**given))
        revision, complete = response.revision, complete and response.value["next"] is None
        key = "name" if COLLECTIONS[collection].has_names else "id"
        state[collection] = [
            entry
            for entry in response.value[collection]
            if f"{collection}/{entry[key]}".startswith(prefix)
        ]
    return {"revision": revision, "complete": complete, "state": state}


async def stream(context: AppContext, request: Request) -> Response:
    """Open a WebSocket that carries many concurrent requests."""
    if request.http is None or not WebSocketResponse().can_prepare(request.http):
        detail = "this route requires a WebSocket handshake (RFC 6455 §4.1)"
        raise Malformed(detail, field="Upgrade", allowed="websocket")
    if not context.gateway.is_open:
        raise NotReady("this node is stopping; retry on another node", reason="stopping")
    return Response(None, upgrade=True)


def _need(request: Request) -> Need:
    """Return the permission that a watch with this prefix needs."""
    try:
        kind, slash, name = queries.parser_of(_Watch).parse(request).prefix.partition("/")
    except Malformed:
        return FULL_ADMIN
    collection = COLLECTIONS.get(kind)
    if not slash or collection is None:
        return Need("read", "*")
    if collection is TRANSACTIONS:
        return transaction_need("read", None)  # `_may_read` checks each event
    return Need("read", collection.name, name if collection.has_names else "")


ROUTES = declare.group(
    declare.route(
        "GET",
        "/v1/watch",
        watch,
        needs=_need,
        untyped=Untyped(EVENTS, "Every change, in order and once."),
    ),
    declare.route(
        "GET",
        "/v1/stream",
        stream,
        needs=None,
        opens_stream=True,
        id_prefix="stream",
        untyped=Untyped(None, "A WebSocket; the API manual describes its frames.", 101),
    ),
    head=False,
    tag="changes",
)
