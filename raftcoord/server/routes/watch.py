"""/v1/watch and /v1/stream: the routes that keep their connection open.

The WebSocket protocol of /v1/stream is implemented in `server.http.stream`.
"""

from typing import Any, cast
from urllib.parse import quote

from aiohttp.web import BaseRequest

from raftcoord.commands.access import NOBODY, Caller
from raftcoord.errors import RevisionForgotten
from raftcoord.server.api import fields
from raftcoord.server.api.request import Request, whole_number
from raftcoord.server.api.response import NO_STORE, Response
from raftcoord.server.api.router import Handler, Route
from raftcoord.server.api.streaming import Message
from raftcoord.server.context import MAX_REVISION, PAGE, AppContext
from raftcoord.server.gateway.gateway import SUBMIT_TIMEOUT
from raftcoord.server.gateway.watches import Watch
from raftcoord.server.routes import elections, locks, once, rings, sessions, transactions

HEARTBEAT = 15.0

LISTS: dict[str, tuple[Handler, str]] = {
    "locks": (locks.list_locks, "name"),
    "elections": (elections.list_elections, "name"),
    "once": (once.list_under, "name"),
    "rings": (rings.list_rings, "name"),
    "sessions": (sessions.list_sessions, "id"),
    "transactions": (transactions.list_transactions, "id"),
}
"""The list handler and key field of each collection, used to resync a watcher that missed
events."""

_BY_PREFIX = ("locks", "elections", "once")
"""Collections whose list handler can filter by prefix."""

_NO_REQUEST = cast(BaseRequest, None)
"""Placeholder: list handlers use only the query and the caller."""


async def watch(front: AppContext, call: Request) -> Response:
    """Stream every change in order and exactly once, from any retained revision."""
    asked = call.query("prefix", "since")
    prefix = asked.get("prefix", "")
    for part in prefix.split("/", 1):
        if part:
            fields.text("prefix", part)
    cluster, last = front.status().cluster, call.request.headers.get("Last-Event-ID", "")
    ancestors = [lost.cluster for lost in front.machine.transactions.ancestors]
    # A client that watched the cluster this one was restored from has to resync, but can go on.
    known = last.rpartition(":")[0]
    is_lost = known in ancestors and known != cluster
    since = None if is_lost else _resumed(last, cluster)
    if since is None and not is_lost:
        since = whole_number(asked, "since", None, 0, MAX_REVISION)
    # A partitioned node must reject the watch: its silence would look as if nothing had changed.
    _, now = await front.gateway.read(lambda: None)
    if since is None:
        since = now
    await front.gateway.reading.reach(since, SUBMIT_TIMEOUT)
    place = front.gateway.watches.open(prefix, since)
    messages = _Messages(front, place, cluster, call.caller, is_lost=is_lost)
    return Response(None, since, headers=NO_STORE, messages=messages)


def _resumed(last: str, cluster: str) -> int | None:
    """Return the revision in a Last-Event-ID of this cluster; None if the header is empty."""
    if not last:
        return None
    known, _, revision = last.rpartition(":")
    if known != cluster:
        raise RevisionForgotten(
            "the last event was another cluster's; read the state, and watch from its revision",
            revision=0,
            oldest=0,
        )
    found = whole_number({"Last-Event-ID": revision}, "Last-Event-ID", None, 0, MAX_REVISION)
    assert found is not None
    return found


class _Messages:
    """The messages of a watch: its start revision, then every change.

    If `needs_resync` is set, the first message is the current state instead.
    """

    def __init__(
        self, front: AppContext, place: Watch, cluster: str, caller: Caller, *, is_lost: bool
    ) -> None:
        self._front = front
        self._place = place
        self._cluster = cluster
        self._caller = caller
        self._is_lost = is_lost
        self._begun = False

    async def next(self) -> list[Message]:
        place = self._place
        if self._is_lost:
            return await self._resync()
        if not self._begun:
            self._begun = True
            return [self._message("", place.seen, None)]
        try:
            found = await place.next(HEARTBEAT)
        except RevisionForgotten:
            return await self._resync()
        if not found:
            # Distinguish an idle cluster from a partition: without a leader, this ends the watch.
            await self._front.gateway.read(lambda: None)
            return [self._message("", place.seen, None)]
        return [
            self._message("", revision, {"revision": revision, "events": changes})
            for revision, changes in found
        ]

    async def _resync(self) -> list[Message]:
        state = await present(self._front, self._place.prefix, self._caller)
        self._begun, self._is_lost, self._place.seen = True, False, state["revision"]
        return [self._message("resync", self._place.seen, state)]

    def _message(self, kind: str, revision: int, value: Any) -> Message:
        return Message(kind, f"{self._cluster}:{revision}", value)

    def close(self) -> None:
        self._place.close()


async def present(front: AppContext, prefix: str, caller: Caller = NOBODY) -> dict[str, Any]:
    """Return everything under a prefix, as the list routes show it to the caller.

    Stale reads never wait, so all lists have the same revision. `complete` is False if a list has
    more than one page.
    """
    state: dict[str, Any] = {}
    revision, complete = front.gateway.watches.revision, True
    for collection, (handler, naming) in LISTS.items():
        if not f"{collection}/".startswith(prefix) and not prefix.startswith(f"{collection}/"):
            continue
        query = f"limit={PAGE}&consistency=stale"
        if collection in _BY_PREFIX:
            query += f"&prefix={quote(prefix.partition('/')[2], safe='')}"
        call = Request(_NO_REQUEST, [], query)
        call.caller = caller
        answer = await handler(front, call)
        revision, complete = answer.revision, complete and answer.value["next"] is None
        state[collection] = [
            entry
            for entry in answer.value[collection]
            if f"{collection}/{entry[naming]}".startswith(prefix)
        ]
    return {"revision": revision, "complete": complete, "state": state}


ROUTES = (Route("GET", "/v1/watch", watch, query=("prefix", "since"), head=False),)
