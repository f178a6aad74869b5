"""/v1/keys:watch: the changes of keys as server-sent events.

| event | data | meaning |
|---|---|---|
| `start` | `{version}` | the first message; the changes after this version follow |
| (none) | `{version, changes}` | the changes of one commit |
| `current` | `{version}` | the client has all changes until just now; see `KeyWatch.follow` |
| `resync` | `{version}` | changes were lost; list the keys at this version, and go on |
"""

from collections.abc import Callable
from itertools import groupby
from operator import attrgetter
from typing import Annotated, Any

from msgspec import Raw

from raftcoord.commands import Span
from raftcoord.commands.refusals import refuse
from raftcoord.errors import RevisionForgotten, UnknownVersion
from raftcoord.machine.keys.reads import check_resumable
from raftcoord.machine.keys.records import KeyChange, unpack_optional
from raftcoord.server.context import AppContext
from raftcoord.server.gateway.watches.keys import KeyWatch
from raftcoord.server.handling import queries
from raftcoord.server.handling.encoded import Encoded, to_msgpack
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import NO_STORE, Response
from raftcoord.server.handling.route import Untyped
from raftcoord.server.handling.streaming import EVENTS, Message
from raftcoord.server.routes import declare
from raftcoord.server.routes.keys.values import (
    YieldMeter,
    as_text,
    is_on_stream,
    parse_prefix,
    view,
)
from raftcoord.shared.incremental import Incremental
from raftcoord.validation import fields


class _Watch(queries.Query):
    """The changes that a watch asks for.

    Attributes:
        prefix: only keys that start with this text. Default: all.
        since: start after this version of the keys. Default: start now.
    """

    prefix: Annotated[str, queries.TEXT] = ""
    since: Annotated[int | None, queries.integer()] = None


async def watch_keys(context: AppContext, request: Request, params: _Watch) -> Response:
    """Stream every change of the keys with a prefix, in order and exactly once."""
    span, since = parse_prefix("prefix", params.prefix), params.since
    _, revision = await context.gateway.read(lambda: None)
    # A cluster that is founded anew may use the same versions, so an id names its founding.
    origin = f"{context.names[0]}:{context.machine.founding.first_revision}"
    is_lost = False
    if last := request.headers.get("Last-Event-ID"):
        given, _, version = last.rpartition(":")
        since, is_lost = fields.integer("Last-Event-ID", version), given != origin
    if since is not None and not is_lost:
        try:
            await _check_start(context, span, since)
        except (RevisionForgotten, UnknownVersion):
            if not last:
                raise
            is_lost = True
    start = context.machine.key_store.version if since is None or is_lost else since
    watch = context.gateway.watches.of_keys.open(span, start, request.caller.identity)
    encode = _for_stream if is_on_stream(request) else Encoded
    messages = _Messages(context, watch, origin, "resync" if is_lost else "start", encode)
    return Response(None, revision, headers=NO_STORE, messages=messages)


async def _check_start(context: AppContext, span: Span, since: int) -> None:
    """Raise UnknownVersion or RevisionForgotten unless a watch can start after a version."""
    keys = context.machine.key_store
    if since > keys.version:
        raise refuse(UnknownVersion, version=since, current=keys.version, reason="keys")
    if since < keys.history.oldest:
        await context.pacer.run(check_resumable(context.machine, span, since))


def _for_stream(value: Any) -> Raw:
    return Raw(to_msgpack(value))


class _Messages:
    """The messages of a watch.

    Args:
        origin: the part of each id before the version.
        first: kind of the first message.
        encode: returns a value in a form that the watch's connection only has to copy.
    """

    def __init__(
        self,
        context: AppContext,
        watch: KeyWatch,
        origin: str,
        first: str,
        encode: Callable[[Any], object],
    ) -> None:
        self._encode = encode
        self._context = context
        self._watch = watch
        self._origin = origin
        self._first: list[Message] = [self._mark(first)]

    async def next(self) -> list[Message]:
        first, self._first = self._first, []
        if first:
            return first
        try:
            found = await self._watch.follow(self._context.gateway.confirm)
        except RevisionForgotten:
            self._watch.seen = self._context.machine.key_store.version
            return [self._mark("resync")]
        if not found:
            return [self._mark("current")]
        run = self._context.pacer.run
        return await self._watch.batch.encoded(self._encode, lambda: run(self._of_changes(found)))

    def _of_changes(self, found: list[KeyChange]) -> Incremental[list[Message]]:
        """Return one message per version. A version can have 4,096 changes, or 16 MiB."""
        messages, meter = [], YieldMeter()
        for version, group in groupby(found, attrgetter("version")):
            changes, is_large = [], False
            for change in group:
                if meter.is_full_before(len(change.key) + len(change.new)):
                    is_large = True
                    yield
                if (shown := self._show(change)) is not None:
                    changes.append(self._encode(shown))
            value: Any = {"version": version, "changes": changes} if changes else None
            if is_large and changes:
                yield
                value = self._encode(value)  # which is sent without further copies
                yield
            messages.append(Message("", f"{self._origin}:{version}", value))
        return messages

    def _mark(self, kind: str) -> Message:
        seen = self._watch.seen
        return Message(kind, f"{self._origin}:{seen}", {"version": seen})

    def _show(self, change: KeyChange) -> Any:
        key, entry = as_text(change.key), unpack_optional(change.new)
        if key is None:
            return None
        if entry is None:
            return {"key": key, "version": change.version, "deleted": True}
        return view(self._context, key, entry)

    def close(self) -> None:
        self._watch.close()


ROUTES = (
    declare.route(
        "GET",
        "/v1/keys:watch",
        watch_keys,
        head=False,
        id_prefix="keys",
        untyped=Untyped(EVENTS, "Every change of the keys, in order and once."),
    ),
)
