"""Ring queries: current and past versions, key lookups, and the ranges that move.

A query that needs a ring's points returns steps. It raises its errors and captures the ring when it
is called, so the ring may change while the steps run.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from msgspec.structs import replace

from raftcoord.commands import RingBounds
from raftcoord.commands.refusals import refuse
from raftcoord.errors import (
    Malformed,
    UnknownMember,
    UnknownRing,
)
from raftcoord.hashring import (
    DEFAULT_BALANCE,
    HashRing,
    Spread,
    moved_incrementally,
    owned_incrementally,
)
from raftcoord.hashring.partitions import Dealt, PartitionId, find_partition, point_of
from raftcoord.machine.rings.handoff import Handoff, Incarnation
from raftcoord.machine.rings.history import (
    RingVersion,
    at_version,
    check_comparable,
    points_at,
    view,
)
from raftcoord.machine.rings.layouts import Layouts
from raftcoord.machine.rings.points import PointCache
from raftcoord.machine.rings.ranges import Ranges, Shares, merged, shares
from raftcoord.machine.rings.records import (
    Change,
    Found,
    Member,
    Owned,
    Plan,
    Ring,
    RingView,
    Whole,
)
from raftcoord.machine.rings.segments import NO_OWNER, Segment
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.payers import Payers
from raftcoord.machine.store.tables import Store, Table
from raftcoord.shared.incremental import Incremental, Shared, finish

FEW_KEYS = 64
"""Keys up to which a lookup reads their segments at once, instead of copying all segments."""


class RingReads:
    """Tables of rings, members and changes, with their queries. `Rings` adds the commands."""

    def __init__(self, store: Store, sessions: Sessions) -> None:
        self._store = store
        self._sessions = sessions
        self._ring_payers: Payers[str] = Payers(
            store, "ring-payers", str, account="rings", survives_restore=True
        )
        self._member_payers: Payers[tuple[str, str]] = Payers(
            store, "member-payers", tuple[str, str], account="rings", survives_restore=True
        )
        self._change_payers: Payers[tuple[str, int]] = Payers(
            store, "change-payers", tuple[str, int], account="rings", survives_restore=False
        )
        self.table: Table[str, Ring] = Table(
            store,
            "rings",
            str,
            Ring,
            survives_restore=True,
            ordered=True,
            cost=Cost("rings", 330, identity=self._ring_payers.of),
        )
        self.members: Table[tuple[str, str], Member] = Table(
            store,
            "members",
            tuple[str, str],
            Member,
            survives_restore=True,
            cost=Cost(
                "rings",
                230,
                lambda key, _: key[0],
                lambda it: it.meta,
                identity=self._member_payers.of,
            ),
        )
        self.changes: Table[tuple[str, int], Change] = Table(
            store,
            "changes",
            tuple[str, int],
            Change,
            survives_restore=False,
            cost=Cost(
                "rings",
                230,
                lambda key, _: key[0],
                lambda it: it.before and it.before.meta,
                identity=self._change_payers.of,
            ),
        )
        self._members_by_ring: dict[str, dict[str, Member | None]] = {}
        self._points = PointCache(self.dealt)
        self._last_plan: tuple[tuple[str, int, int], Shared[Ranges]] | None = None
        self.handoff = Handoff(store, sessions, self._ring_payers.of)
        self.layouts = Layouts(store, self._ring_payers.of)

    # Reads.

    def get(self, name: str, version: int | None = None) -> RingView:
        """Return a ring at a version, by default the current one.

        Raises UnknownRing, UnknownVersion or VersionForgotten.
        """
        return view(name, self._at_version(name, version))

    def _at_version(self, name: str, version: int | None) -> RingVersion:
        ring = self._require(name)
        then = at_version(name, ring, self.current_members(name), self.changes.rows, version)
        if not then.settings.has_partitions:
            return then
        layout = self.layouts.at(name, newest=ring.version, version=then.version)
        return then._replace(partitions=layout.partitions, dealt=layout.dealt(then.members))

    def dealt(self, name: str) -> Dealt | None:
        """Return each member's current partitions, or None if the ring has no partitions."""
        layout = self.layouts.current.get(name)
        return None if layout is None else layout.dealt(self.current_members(name))

    def current_members(self, name: str) -> dict[str, Member]:
        """Return the members of an existing ring, in the order of their ids."""
        return dict(self._present(name))

    def points(self, name: str) -> Incremental[HashRing]:
        """Return the points of a ring's current version. Raises UnknownRing."""
        return self._points.load(name, self._require(name), self._members_by_ring[name])

    def owned(self, name: str, member_id: str) -> Owned:
        """Return the ranges that a member owns. Raises UnknownRing or UnknownMember."""
        ring = self._require(name)
        born, loading = self._require_member(name, member_id).born, self.points(name)
        handoff = self.handoff.frozen(name) if ring.settings.handoff else None

        def ranges() -> Incremental[Ranges]:
            spans = owned_incrementally((yield from loading), member_id)
            if handoff is None or born is None:
                return (yield from merged(spans))
            return (yield from merged(handoff.owned_by(born, spans)))

        return Owned(ring.version, 2 * ring.settings.algorithm.width, ranges())

    def plan(self, name: str, before: int, after: int | None = None) -> Plan:
        """Return the ranges that move between two versions; `after` defaults to the current one.

        The last plan is kept, because a client reads a long one page by page.

        Raises UnknownRing, UnknownVersion, VersionForgotten or HashChanged.
        """
        then, now = self._at_version(name, before), self._at_version(name, after)
        check_comparable(name, then, now)
        key = name, then.version, now.version
        if self._last_plan is None or self._last_plan[0] != key:
            self._last_plan = key, Shared(_moves(then, now, self.points(name)))
        digits = 2 * now.settings.algorithm.width
        return Plan(then.version, now.version, digits, self._last_plan[1].join())

    def whole(self, name: str, version: int | None, samples: int) -> Whole:
        """Return the members' shares of a version, and the owners of `samples` positions.

        Raises UnknownRing, UnknownVersion or VersionForgotten.
        """
        then, loading = self._at_version(name, version), self.points(name)
        empty = HashRing((), then.settings.virtual_nodes, then.settings.algorithm.id)
        size = 1 << 8 * empty.algorithm.width

        def divide() -> Incremental[Shares]:
            points = yield from points_at(then, (yield from loading))
            return (yield from shares(moved_incrementally(empty, points), size, samples))

        return Whole(then.version, size, divide())

    def lookup(self, name: str, keys: tuple[str, ...], count: int | None = None) -> list[Found]:
        """Return the result of `find` without a pause."""
        return finish(self.find(name, keys, count))

    def find(
        self, name: str, keys: tuple[str, ...], count: int | None = None
    ) -> Incremental[list[Found]]:
        """Return `count` distinct members per key, by default the ring's number of replicas.

        Raises:
            UnknownRing: the ring does not exist.
            Malformed: keys times members exceeds the limit for one lookup.
        """
        ring = self._require(name)
        wanted = ring.settings.replicas if count is None else count
        if len(keys) * wanted > RingBounds.LOOKUP_PLACES:
            most = RingBounds.LOOKUP_PLACES // wanted
            raise Malformed(
                f"{len(keys)} keys with {wanted} members each are too many for one lookup;"
                f" allowed: {most} keys",
                field="keys",
                limit=most,
                allowed=f"keys times n up to {RingBounds.LOOKUP_PLACES}",
            )
        states = self._states(name, ring, keys)
        return _found(self.points(name), zip(keys, states, strict=True), wanted)

    def find_partition(self, name: str, key: str) -> Incremental[PartitionId] | None:
        """Return the number or name of a key's partition, or None if the ring has no partitions."""
        partitions = self.layouts.partitions(name)
        return find_partition(key, partitions) if partitions else None

    def _states(self, name: str, ring: Ring, keys: tuple[str, ...]) -> Iterable[Found]:
        """Return the result of a lookup of each key, without the members."""
        if not ring.settings.handoff:
            return [Found((), ring.version)] * len(keys)
        locate = ring.settings.algorithm.locate

        def states(at: Callable[[bytes], Segment]) -> Iterator[Found]:
            for key in keys:
                part = at(locate(key.encode()))
                server = self._server(name, part)
                if server is None:
                    yield Found((), ring.version, moving=True)
                else:
                    yield Found((), ring.version, token=part.since, session=server.session)

        if len(keys) <= FEW_KEYS:
            return list(states(partial(self.handoff.at, name)))
        return states(self.handoff.frozen(name).cleaned_at)

    def _server(self, name: str, part: Segment) -> Incarnation | None:
        """Return the incarnation that may serve a segment now, or None."""
        owner = self.handoff.incarnations.get((name, part.owner))
        if owner is None or part.former != NO_OWNER or self._sessions.live(owner.session) is None:
            return None
        return owner

    def spread(
        self,
        name: str,
        keys: Iterable[str],
        loads: dict[str, int],
        balance: float = DEFAULT_BALANCE,
    ) -> tuple[Incremental[dict[str, str | None]], int]:
        """Return the member for each key under the caller's loads, and the ring's version.

        Raises UnknownRing.
        """
        ring = self._require(name)
        if ring.settings.handoff:
            raise Malformed(
                f"ring {name} uses handoff, so a key has one owner regardless of load; omit loads",
                field="loads",
                allowed="a ring without handoff",
            )
        return _placed(self.points(name), keys, loads, balance), ring.version

    def prepare_settled(self, names: list[str]) -> Incremental[None]:
        """Load the points that `settled` needs for these rings. They must not change meanwhile."""
        loaded = []
        for name in names:
            ring = self.table.get(name)
            if ring is not None and not ring.settings.handoff:
                loaded.append((name, ring, (yield from self.points(name))))
        for name, ring, points in loaded:  # readers may have evicted them during a pause
            self._points.keep(name, ring, points)

    def settled(self, name: str, key: str) -> str | None:
        """Return the member that may serve a key now; None if the key is moving or unowned."""
        ring = self.table.get(name)
        if ring is None:
            return None
        if not ring.settings.handoff:
            return finish(self.points(name)).owner(key)
        position = ring.settings.algorithm.locate(key.encode())
        server = self._server(name, self.handoff.at(name, position))
        return None if server is None else server.member

    def has_token(self, name: str, partition: PartitionId, token: int) -> bool:
        """Return whether the member that got this token for a partition may still be serving it."""
        partitions = self.layouts.partitions(name)
        if partitions is None or not self.table.rows[name].settings.handoff:
            return False
        if isinstance(partitions, int):
            if not (isinstance(partition, int) and partition < partitions):
                return False
            return self.handoff.accepts(name, point_of(partition, partitions), token)
        # The name need not be in the list: the task of a removed name writes a last checkpoint too.
        return isinstance(partition, str) and self.handoff.accepts(
            name, point_of(partition, len(partitions)), token
        )

    def page(
        self, prefix: str = "", after: str | None = None, limit: int = 100
    ) -> list[tuple[str, int]]:
        """Return a page of (name, version), sorted by name."""
        found: list[tuple[str, int]] = []
        for name in self.table.with_prefix(prefix, after):
            if len(found) >= limit:
                break
            found.append((name, self.table.rows[name].version))
        return found

    def _require(self, name: str) -> Ring:
        ring = self.table.get(name)
        if ring is None:
            raise refuse(UnknownRing, ring=name)
        return ring

    def _require_member(self, name: str, member_id: str) -> Member:
        member = self._members_by_ring[name].get(member_id)
        if member is None:
            raise refuse(UnknownMember, ring=name, member=member_id)
        return member

    def _present(self, name: str) -> list[tuple[str, Member]]:
        # Members that left in this entry stay in the index as None until it is committed.
        inside = self._members_by_ring[name]
        return sorted(
            (member_id, member) for member_id, member in inside.items() if member is not None
        )


def _moves(
    then: RingVersion, now: RingVersion, current: Incremental[HashRing]
) -> Incremental[Ranges]:
    later = yield from points_at(now, (yield from current))
    earlier = yield from points_at(then, later)
    return (yield from merged(moved_incrementally(earlier, later)))


def _found(
    loading: Incremental[HashRing], states: Iterable[tuple[str, Found]], count: int
) -> Incremental[list[Found]]:
    """Add `count` members to the state of each key. A single key needs no further step."""
    points = yield from loading
    found: list[Found] = []
    for key, state in states:
        if found:
            yield
        found.append(replace(state, members=tuple(points.lookup(key, count))))
    return found


def _placed(
    loading: Incremental[HashRing], keys: Iterable[str], loads: dict[str, int], balance: float
) -> Incremental[dict[str, str | None]]:
    spread, placed = Spread((yield from loading), loads, balance), {}
    for key in keys:
        yield
        placed[key] = spread.place(key)
    return placed
