"""/v1/rings/{name}/watch and …/members/{id}/watch: a ring or a member's ranges, then changes.

All watches of one ring at this node share their work; see `gateway.publishers`.
"""

from collections.abc import Collection, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from raftcoord.machine.rings.layouts import Dealt, PartitionId
from raftcoord.machine.rings.ownership import Difference, Ownership, Piece, ownership
from raftcoord.machine.rings.records import Member, Settings
from raftcoord.server.context import AppContext
from raftcoord.server.gateway.watches.publishers import Round, Subscriber, Topic
from raftcoord.server.handling.encoded import Encoded
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import NO_STORE, Response
from raftcoord.server.handling.route import Untyped
from raftcoord.server.handling.streaming import EVENTS, Message
from raftcoord.server.routes import declare
from raftcoord.server.routes.rings import member_view, of_rings, partitions_view
from raftcoord.server.routes.watch import HEARTBEAT
from raftcoord.shared.incremental import Incremental, batches
from raftcoord.validation import fields

PIECES_PER_YIELD = 512
_NO_RING: Final = Settings(virtual_nodes=1, replicas=1, hash="md5", handoff=False)
"""The settings shown with version 0, while the ring does not exist."""
_ALL: Final = ""
"""The key of the subscribers to a whole ring."""


async def watch_ring(context: AppContext, request: Request) -> Response:
    """Stream the settings and members of a ring, then the members that join, change or leave."""
    name = request.names[0]
    return await _subscribe(context, request, _Members(context, name), _ALL)


async def watch_member(context: AppContext, request: Request) -> Response:
    """Stream the ranges that a member may serve, then the ranges that it gains and loses."""
    name, member = request.names[0], fields.name("member", request.names[1])
    return await _subscribe(context, request, _Ranges(context, name), member)


async def _subscribe(context: AppContext, request: Request, topic: Topic, key: str) -> Response:
    # The barrier keeps a client that comes from another node from going back in time.
    _, revision = await context.gateway.read(lambda: None)
    context.gateway.watches.check_open()
    path, identity = f"rings/{request.names[0]}", request.caller.identity
    subscriber = context.gateway.watches.publishers.subscribe(path, topic, key, identity)
    return Response(None, revision, headers=NO_STORE, messages=_Messages(context, subscriber))


class _Messages:
    """The messages of one watch. While it is idle, the last id is repeated without data."""

    def __init__(self, context: AppContext, subscriber: Subscriber) -> None:
        self._context = context
        self._subscriber = subscriber
        self._idle: list[Message] = []

    async def next(self) -> list[Message]:
        message: Message | None = await self._subscriber.next(HEARTBEAT)
        if message is None:
            return self._idle
        self._idle = [Message("", message.id, None)]
        await self._context.pacer.next_turn()  # a round wakes thousands of watches at once
        return [message]

    def close(self) -> None:
        self._subscriber.close()


class _RingTopic:
    """Base of the topics of one ring."""

    def __init__(self, context: AppContext, name: str) -> None:
        self._context = context
        self._name = name

    async def confirm(self) -> None:
        await self._context.gateway.confirm()


class _Listed(NamedTuple):
    """A member, its partitions, and the encoded view of both."""

    member: Member
    partitions: Sequence[PartitionId] | None
    view: Encoded


class _Members(_RingTopic):
    """The topic of a ring's settings and members. Each member is encoded once."""

    def __init__(self, context: AppContext, name: str) -> None:
        super().__init__(context, name)
        self._version = 0
        self._members: dict[str, _Listed] = {}

    async def advance(self, following: Collection[str], starting: Collection[str]) -> Round:
        return await self._context.pacer.run(self._advance(bool(following), bool(starting)))

    def _advance(self, has_following: bool, has_starting: bool) -> Incremental[Round]:
        rings = self._context.machine.rings
        ring = rings.table.get(self._name)
        version, settings = (0, _NO_RING) if ring is None else (ring.version, ring.settings)
        before, is_changed = self._members, version != self._version
        partitions = rings.layouts.partitions(self._name)
        changed = []
        if is_changed:
            self._version, self._members = version, {}
            dealt = rings.dealt(self._name)
            for name, member in ({} if ring is None else rings.current_members(self._name)).items():
                known = before.get(name)
                own = _partitions_of(dealt, name)
                if known is None or known.member is not member or known.partitions != own:
                    known = _Listed(member, own, Encoded(member_view(name, member, dealt)))
                    changed.append(known.view)
                    yield
                self._members[name] = known

        def message(members: list[Encoded], left: list[str], *, whole: bool) -> dict[str, Message]:
            value: dict[str, Any] = {
                "whole": whole,
                "version": version,
                "virtual_nodes": settings.virtual_nodes,
                "replicas": settings.replicas,
                "hash": settings.hash,
                "handoff": settings.handoff,
                "members": members,
                "left": left,
            }
            if partitions is not None:
                value["partitions"] = partitions_view(partitions)
            return {_ALL: Message("", str(version), Encoded(value))}

        changes, wholes = {}, {}
        if has_following and is_changed:
            left = [name for name in before if name not in self._members]
            changes = message(changed, left, whole=False)
        if has_starting:
            wholes = message([each.view for each in self._members.values()], [], whole=True)
        return Round(changes, wholes)


class _Ranges(_RingTopic):
    """The topic of the ranges of a ring's members, with their ids as keys."""

    _last: Ownership | None = None

    async def advance(self, following: Collection[str], starting: Collection[str]) -> Round:
        return await self._context.pacer.run(self._advance(following, starting))

    def _advance(self, following: Collection[str], starting: Collection[str]) -> Incremental[Round]:
        rings, before = self._context.machine.rings, self._last
        if rings.table.get(self._name) is None:
            self._last, absent = None, _message(None, "", [], [], whole=True)
            told = () if before is None else following
            return Round(dict.fromkeys(told, absent), dict.fromkeys(starting, absent))
        now = self._last = yield from ownership(rings, self._name)
        changes, replaced = {}, list(following)
        if following and before is not None and before.settings == now.settings:
            replaced = [key for key in following if _identity(before, key) != _identity(now, key)]
            difference = yield from now.since(before)
            for key in following:
                if _is_affected(key, before, now, difference):
                    lost = yield from _views(difference.lost.get(key, []), now.digits)
                    gained = yield from _views(difference.gained.get(key, []), now.digits)
                    changes[key] = _message(now, key, lost, gained, whole=False)
        wholes, keys = {}, dict.fromkeys([*replaced, *starting])
        pieces = yield from now.pieces(keys)
        for key in keys:
            gained = yield from _views(pieces.get(key, []), now.digits)
            wholes[key] = _message(now, key, [], gained, whole=True)
        return Round(changes | {key: wholes[key] for key in replaced}, wholes)


def _partitions_of(dealt: Dealt | None, member: str) -> Sequence[PartitionId] | None:
    return None if dealt is None else dealt.get(member, ())


def _identity(state: Ownership, key: str) -> tuple[int | None, int | None] | None:
    member = state.members.get(key)
    return None if member is None else (member.session, member.born)


def _is_affected(key: str, before: Ownership, now: Ownership, difference: Difference) -> bool:
    """Return whether a member's ranges, partitions or record changed, or it owes more."""
    return (
        key in difference.lost
        or key in difference.gained
        or before.members.get(key) is not now.members.get(key)
        or _partitions_of(before.dealt, key) != _partitions_of(now.dealt, key)
        or now.owed(key) > before.owed(key)
    )


def _views(pieces: list[Piece], digits: int) -> Incremental[list[dict[str, Any]]]:
    views: list[dict[str, Any]] = []
    for batch in batches(pieces, PIECES_PER_YIELD):
        views += [
            {"first": f"{first:0{digits}x}", "last": f"{last:0{digits}x}", "token": token}
            for first, last, token in batch
        ]
        yield
    return views


def _message(
    state: Ownership | None,
    key: str,
    lost: list[dict[str, Any]],
    gained: list[dict[str, Any]],
    *,
    whole: bool,
) -> Message:
    """Build a member's message. `state` is None if the ring does not exist."""
    version, settings = (0, _NO_RING) if state is None else (state.version, state.settings)
    member = None if state is None else state.members.get(key)
    value: dict[str, Any] = {
        "whole": whole,
        "version": version,
        "hash": settings.hash,
        "handoff": settings.handoff,
        "session": None if member is None else member.session,
        "awaited": state is not None and state.owed(key) > 0,
        "lost": lost,
        "gained": gained,
    }
    if state is not None and state.dealt is not None:
        value["partitions"] = list(state.dealt.get(key, ()))
        value["partition_count"] = state.partition_count
    return Message("", str(version), value)


_watch = partial(declare.route, "GET", head=False, id_prefix="rings")

ROUTES = of_rings(
    _watch(
        "/v1/rings/{name}/watch", watch_ring, untyped=Untyped(EVENTS, "The ring, then its changes.")
    ),
    _watch(
        "/v1/rings/{name}/members/{id}/watch",
        watch_member,
        untyped=Untyped(EVENTS, "The member's ranges."),
    ),
)
