"""Ring queries: current and past versions, key lookups, and the ranges that move."""

from collections.abc import Callable, Iterator

from raftcoord.commands import bounds
from raftcoord.commands.refusals import refuse
from raftcoord.errors import (
    Malformed,
    UnknownMember,
    UnknownRing,
)
from raftcoord.hashring import (
    ALGORITHMS,
    DEFAULT_BALANCE,
    HashRing,
    Spread,
    moved,
    owned,
)
from raftcoord.machine.rings.handoff import Handoff, Incarnation
from raftcoord.machine.rings.history import RingVersion, at_version, points_at, view
from raftcoord.machine.rings.partitions import NO_OWNER, Partition
from raftcoord.machine.rings.points import PointCache
from raftcoord.machine.rings.records import (
    Change,
    Found,
    Member,
    Owned,
    Plan,
    Ring,
    RingView,
)
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.tables import Store, Table


class RingReads:
    """Tables of rings, members and changes, with their queries. `Rings` adds the commands."""

    def __init__(self, store: Store, sessions: Sessions) -> None:
        self._store = store
        self._sessions = sessions
        self.table: Table[str, Ring] = Table("rings", str, Ring, ordered=True)
        self.members: Table[tuple[str, str], Member] = Table("members", tuple[str, str], Member)
        self.changes: Table[tuple[str, int], Change] = Table("changes", tuple[str, int], Change)
        self._members_by_ring: dict[str, dict[str, Member | None]] = {}
        self._points = PointCache()
        self.handoff = Handoff(store, sessions)

    # Reads.

    def get(self, name: str, version: int | None = None) -> RingView:
        """Return a ring at a version, by default the current one.

        Raises UnknownRing, UnknownVersion or VersionForgotten.
        """
        return view(name, self._at_version(name, version))

    def _at_version(self, name: str, version: int | None) -> RingVersion:
        ring = self._require(name)
        return at_version(name, ring, dict(self._present(name)), self.changes.rows, version)

    def owned(self, name: str, member_id: str) -> Owned:
        """Return the ranges that a member owns. Raises UnknownRing or UnknownMember."""
        ring = self._require(name)
        member = self._require_member(name, member_id)
        digits = 2 * ALGORITHMS[ring.settings.hash].width
        if member.born is not None:
            return Owned(ring.version, digits, self.handoff.parts_of(name, member.born))
        points = self._points.of(name, ring, self._members_by_ring[name])
        return Owned(ring.version, digits, owned(points, member_id))

    def plan(self, name: str, before: int, after: int | None = None) -> Plan:
        """Return the ranges that move between two versions; `after` defaults to the current one.

        Raises UnknownRing, UnknownVersion, VersionForgotten or HashChanged.
        """
        ring = self._require(name)
        then, now = self._at_version(name, before), self._at_version(name, after)
        points = self._points.of(name, ring, self._members_by_ring[name])
        if now.settings.hash != points.algorithm.id:
            points = HashRing((), now.settings.virtual_nodes, now.settings.hash)
        later = points_at(name, now, points)
        moves = moved(points_at(name, then, later), later)
        return Plan(then.version, now.version, 2 * later.algorithm.width, moves)

    def whole(self, name: str, version: int | None = None) -> Plan:
        """Return all owned ranges of a version, as the moves from an empty ring.

        Raises UnknownRing, UnknownVersion or VersionForgotten.
        """
        then = self._at_version(name, version)
        settings = then.settings
        empty = HashRing((), settings.virtual_nodes, settings.hash)
        points = self._points.of(name, self._require(name), self._members_by_ring[name])
        near = points if settings.hash == points.algorithm.id else empty
        moves = moved(empty, points_at(name, then, near))
        return Plan(then.version, then.version, 2 * empty.algorithm.width, moves)

    def lookup(self, name: str, keys: tuple[str, ...], count: int | None = None) -> list[Found]:
        """Return `count` distinct members per key, by default the ring's number of replicas.

        Raises:
            UnknownRing: the ring does not exist.
            Malformed: keys times members exceeds the limit for one lookup.
        """
        return list(self._find(name, keys, count, self.handoff.at))

    def find(self, name: str, keys: tuple[str, ...], count: int | None = None) -> Iterator[Found]:
        """Do a lazy `lookup` in the current version, unaffected by later changes to the ring."""
        ring = self._require(name)
        at = self.handoff.frozen(name) if ring.settings.handoff else self.handoff.at
        return self._find(name, keys, count, at)

    def _find(
        self,
        name: str,
        keys: tuple[str, ...],
        count: int | None,
        at: Callable[[str, bytes], Partition],
    ) -> Iterator[Found]:
        ring = self._require(name)
        wanted = ring.settings.replicas if count is None else count
        if len(keys) * wanted > bounds.LOOKUP_PLACES:
            most = bounds.LOOKUP_PLACES // wanted
            raise Malformed(
                f"{len(keys)} keys with {wanted} members each are too many for one lookup;"
                f" allowed: {most} keys",
                field="keys",
                limit=most,
                allowed=f"keys times n up to {bounds.LOOKUP_PLACES}",
            )
        points = self._points.of(name, ring, self._members_by_ring[name])
        if not ring.settings.handoff:
            return (Found(tuple(points.lookup(key, wanted)), ring.version) for key in keys)
        locate = points.algorithm.locate

        def one(key: str) -> Found:
            part = at(name, locate(key.encode()))
            server, members = self._server(name, part), tuple(points.lookup(key, wanted))
            if server is None:
                return Found(members, ring.version, moving=True)
            return Found(members, ring.version, token=part.since, session=server.session)

        return map(one, keys)

    def _server(self, name: str, part: Partition) -> Incarnation | None:
        """Return the incarnation that may serve a partition now, or None."""
        owner = self.handoff.incarnations.get((name, part.owner))
        if owner is None or part.former != NO_OWNER or self._sessions.live(owner.session) is None:
            return None
        return owner

    def spread(
        self, name: str, loads: dict[str, int], balance: float = DEFAULT_BALANCE
    ) -> tuple[Spread, int]:
        """Return a bounded-load placement for the caller's loads, and the ring's version.

        Raises UnknownRing.
        """
        ring = self._require(name)
        if ring.settings.handoff:
            raise Malformed(
                f"ring {name} uses handoff, so a key has one owner regardless of load; omit loads",
                field="loads",
                allowed="a ring without handoff",
            )
        points = self._points.of(name, ring, self._members_by_ring[name])
        return Spread(points, loads, balance), ring.version

    def settled(self, name: str, key: str) -> str | None:
        """Return the member that may serve a key now; None if the key is moving or unowned."""
        ring = self.table.get(name)
        if ring is None:
            return None
        if not ring.settings.handoff:
            return self._points.of(name, ring, self._members_by_ring[name]).owner(key)
        position = ALGORITHMS[ring.settings.hash].locate(key.encode())
        server = self._server(name, self.handoff.at(name, position))
        return None if server is None else server.member

    def page(self, after: str | None = None, limit: int = 100) -> list[tuple[str, int]]:
        """Return a page of (name, version), sorted by name."""
        found: list[tuple[str, int]] = []
        assert self.table.order is not None
        for name in self.table.order.after(after):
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
