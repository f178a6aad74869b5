"""Ring commands.

- Every change increments the version. A command that changes nothing does not.
- The last 128 versions are kept as undo records; see `history`.
- A new ring starts above the versions of all deleted rings, so a version is never reused.
- A member with a session leaves only when that session is collected, not at the moment it expires,
  so the contents of a version never change.
"""

from collections.abc import Iterator
from typing import Any, Self

from msgspec.msgpack import Encoder

from raftcoord.commands import (
    AcknowledgeRing,
    DeleteRing,
    Envelope,
    JoinRing,
    LeaveRing,
    PutRing,
    RingBounds,
    RingChanged,
    RingDeleted,
)
from raftcoord.commands.refusals import refuse
from raftcoord.commands.versions import CLOSED_RINGS
from raftcoord.errors import (
    LimitReached,
    Malformed,
    PreconditionFailed,
    RingInUse,
    SessionNeeded,
    UnknownMember,
    UnknownRing,
    VersionConflict,
)
from raftcoord.hashring import DEFAULT_VIRTUAL_NODES
from raftcoord.hashring.partitions import Partitions
from raftcoord.machine.events import Collection
from raftcoord.machine.resource import Gauge, Resource, handles
from raftcoord.machine.rings.handoff import MemberChange
from raftcoord.machine.rings.history import unknown_version
from raftcoord.machine.rings.reads import RingReads
from raftcoord.machine.rings.records import (
    Change,
    Member,
    Ring,
    Settings,
)
from raftcoord.machine.rings.restored import RestoredRings
from raftcoord.machine.rings.settings import member_points, parse_settings, resets_handoff
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.tables import Store
from raftcoord.shared.incremental import Incremental, finish

_encode = Encoder().encode

RINGS = Collection("rings", has_names=True)


@RINGS.shows(int, "ring.changed", "ring.settled", "ring.deleted")
def _shown(version: int) -> dict[str, Any]:
    return {"version": version}


class Rings(RingReads, Resource):
    """Handlers of the ring commands."""

    public_counters = ("ring",)

    def __init__(self, store: Store, sessions: Sessions) -> None:
        super().__init__(store, sessions)
        self.restored = RestoredRings(store, sessions, self.handoff)
        sessions.on_end("member", self.session_ended)
        sessions.on_end("former", self.former_ended)

    def gauges(self) -> Iterator[Gauge]:
        """See `Resource`."""
        yield Gauge("rings", "Rings", len(self.table))

    # Commands.

    @handles(PutRing)
    def put(self, command: PutRing, envelope: Envelope) -> Incremental[RingChanged]:
        """Create a ring or change its settings."""
        name = command.name
        settings, partitions = parse_settings(command, self._store.level)
        ring = self.table.get(name)
        self._check_version(name, ring, command.if_version)
        if command.if_exists is True and ring is None:
            raise refuse(UnknownRing, ring=name)
        if command.if_exists is False and ring is not None:
            raise refuse(PreconditionFailed, name=name, version=ring.version, reason="ring")
        if ring is None:
            made = self._make(name, settings, envelope.identity)
            yield from self._reset_layout(name, partitions, None)
            return RingChanged(name, made.version, True)
        present = self.layouts.partitions(name)
        if ring.settings == settings and partitions == present:
            return RingChanged(name, ring.version, False)
        # If only the names of the partitions differ, the ring may keep its members.
        if (
            ring.settings == settings
            and isinstance(partitions, tuple)
            and isinstance(present, tuple)
        ):
            made = yield from self._change_names(name, ring, partitions, envelope.identity)
            return RingChanged(name, made.version, True)
        points = sum(member_points(settings, member.weight) for _, member in self._present(name))
        self._check_points(name, points)
        resets = resets_handoff(ring.settings, settings)
        # These changes would move keys without a handoff, or deal all partitions anew, while
        # members still serve them.
        if resets or partitions != present:
            self._check_unused(name, ring)
        changed = self._next(
            name, Ring(settings, ring.version, ring.first, points), ring, None, envelope.identity
        )
        if resets and ring.settings.handoff:
            self.handoff.end(name)
        if resets and settings.handoff:
            self.handoff.begin(name, settings.algorithm.width, changed.version)
        if partitions != present:
            yield from self._reset_layout(name, partitions, changed.version)
        return RingChanged(name, changed.version, True)

    def _reset_layout(
        self, name: str, partitions: Partitions | None, version: int | None
    ) -> Incremental[None]:
        """Replace the partitions of a ring without members. `version` is as for `Layouts`."""
        layout = None
        if partitions is not None:
            layout = yield from self.layouts.deal(name, partitions, before=(), members={})
        self.layouts.replace(name, layout, version)

    def _change_names(
        self, name: str, ring: Ring, names: tuple[str, ...], payer: str
    ) -> Incremental[Ring]:
        """Add and remove named partitions. The others keep their points, so members may stay."""
        members = self.current_members(name)
        old_hash_ring = (yield from self.points(name)) if ring.settings.handoff else None
        layout = yield from self.layouts.deal(name, names, before=members, members=members)
        made = self._next(name, ring, ring, None, payer)
        self.layouts.replace(name, layout, made.version)
        if old_hash_ring is not None:
            change = MemberChange(
                version=made.version,
                id=None,
                was=None,
                members=members,
                before=old_hash_ring,
                after=(yield from self.points(name)),
                dead=False,
            )
            yield from self.handoff.follow(name, change)
        return made

    @handles(JoinRing)
    def join(self, command: JoinRing, envelope: Envelope) -> Incremental[RingChanged]:
        """Add or update a member."""
        name, member_id, session = command.ring, command.member, command.session
        if not RingBounds.WEIGHT_MIN <= command.weight <= RingBounds.WEIGHT:
            raise refuse(Malformed, field="weight", reason="weight")
        if session is not None:
            self._sessions.require(session)
        ring = self.table.get(name)
        self._check_version(name, ring, command.if_version)
        old_member = None if ring is None else self._members_by_ring[name].get(member_id)
        # `if_session` keeps a client from changing a member that another session has taken over.
        must_exist = command.if_exists is True or command.if_session is not None
        if must_exist and not _matches(old_member, command.if_session):
            raise refuse(UnknownMember, ring=name, member=member_id)
        if command.if_exists is False and old_member is not None:
            raise refuse(PreconditionFailed, name=member_id, reason="member", ring=name)
        member = Member(
            weight=float(command.weight),
            address=command.address,
            meta=command.meta,
            session=session,
            zone=command.zone,
            state=command.state,
            born=self._born(name, ring, member_id, session),
        )
        # A repeated join creates no version. The encodings are compared, because Python takes 1,
        # 1.0 and True in `meta` for equal.
        if ring is not None and old_member is not None and _encode(old_member) == _encode(member):
            return RingChanged(name, ring.version, False)
        # The first join creates a missing ring, with the default settings.
        settings = (
            Settings(DEFAULT_VIRTUAL_NODES, 1, "md5", False) if ring is None else ring.settings
        )
        points = 0 if ring is None else ring.points
        points += member_points(settings, member.weight)
        # An update replaces the member's points, and is allowed even in a full ring.
        if old_member is not None:
            points -= member_points(settings, old_member.weight)
        elif ring is not None and self._full(name):
            raise refuse(
                LimitReached,
                field="members",
                limit=RingBounds.MEMBERS,
                reason="ring-members",
                ring=name,
            )
        self._check_points(name, points)
        # All members of a session leave in one entry when it ends. With handoff or partitions, that
        # is costly, so their number is limited. `_check_handoff` includes that limit.
        if settings.handoff:
            self._check_handoff(name, settings, member_id, member)
        elif settings.has_partitions and session is not None and not _matches(old_member, session):
            self._check_leaving(session)
        # An update within the same session adds nothing to what the session holds.
        if session is not None and (old_member is None or old_member.session != session):
            self._sessions.check_capacity(session)
        # A rejected command must change nothing, so even a new ring is only created here.
        payer = envelope.identity
        if ring is None:
            made = self._make(name, settings, payer, points)
            self._place(name, member_id, None, member, payer)
        else:
            made = yield from self._change(
                name=name,
                ring=ring,
                points=points,
                member_id=member_id,
                old_member=old_member,
                member=member,
                payer=payer,
            )
        return RingChanged(name, made.version, True)

    def _born(
        self, name: str, ring: Ring | None, member_id: str, session: int | None
    ) -> int | None:
        """Return the joining incarnation, or None if the ring does not use handoff."""
        if ring is None or session is None or not ring.settings.handoff:
            return None
        return self.handoff.known_as(name, member_id, session) or ring.version + 1

    @handles(LeaveRing)
    def leave(self, command: LeaveRing, envelope: Envelope) -> Incremental[RingChanged]:
        """Remove a member."""
        ring = self._require(command.ring)
        self._check_version(command.ring, ring, command.if_version)
        member = self._members_by_ring[command.ring].get(command.member)
        if not _matches(member, command.if_session):
            return RingChanged(command.ring, ring.version, False)
        made = yield from self._remove(command.ring, command.member)
        return RingChanged(command.ring, made.version, True)

    @handles(AcknowledgeRing)
    def acknowledge(self, command: AcknowledgeRing, envelope: Envelope) -> RingChanged:
        """Record that a member has stopped serving the keys that it lost up to a version."""
        name = command.ring
        ring = self._require(name)
        if command.version > ring.version:
            raise unknown_version(name, ring, command.version)
        self._sessions.require(command.session)
        if not ring.settings.handoff:
            return RingChanged(name, ring.version, False)
        born = self.handoff.known_as(name, command.member, command.session)
        if born is None:  # not in the ring, and no acknowledgement is outstanding
            return RingChanged(name, ring.version, False)
        member = self._members_by_ring[name].get(command.member)
        present = member is not None and member.born == born
        released = self.handoff.acknowledge(name, born, command.version, present=present)
        if released:
            self._store.emit("ring.settled", name, ring.version)
        return RingChanged(name, ring.version, released)

    @handles(DeleteRing)
    def delete(self, command: DeleteRing, envelope: Envelope) -> Incremental[RingDeleted]:
        """Delete a ring."""
        name, store = command.name, self._store
        ring = self._require(name)
        self._check_version(name, ring, command.if_version)
        if ring.settings.handoff:
            self._check_unused(name, ring)
            self.handoff.end(name)
        for member_id, member in self._present(name):
            self._place(name, member_id, member, None, "")
            yield
        self._points.drop(name)
        for version in range(ring.first + 1, ring.version + 1):
            self._forget(name, version)
        self.layouts.replace(name, None)
        self._ring_payers.delete(self.table, name)
        store.unset(self._members_by_ring, name)
        floor = max(store.counters.get("ring", 0), ring.version)
        store.set(store.counters, "ring", floor)
        store.emit("ring.deleted", name, ring.version)
        yield from self._points.free_evicted()
        return RingDeleted(name, ring.version)

    def session_ended(self, name: str, member_id: str) -> Incremental[None]:
        """Remove a member because its session has ended."""
        yield from self._remove(name, member_id, dead=True)

    def former_ended(self, name: str, born: int) -> None:
        """Stop waiting for a departed member because its session has ended."""
        if self.handoff.former_ended(name, born):
            self._store.emit("ring.settled", name, self.table.rows[name].version)

    def inherit(self, ancestor: str, leap: int, certain: Self) -> None:
        """Drop the members that have a session, and raise each version by `leap`.

        A restore ends all sessions, and clients may have seen versions that the backup lacks.
        """
        self.restored.drop_incarnations()
        for name, ring in list(self.table.rows.items()):
            settings, version, points = ring.settings, ring.version + leap, 0
            for member_id, member in self._present(name):
                if member.session is None:
                    points += member_points(settings, member.weight)
                else:
                    self._member_payers.delete(self.members, (name, member_id))
            for kept in range(ring.first + 1, ring.version + 1):
                self._forget(name, kept)
            if (partitions := self.layouts.partitions(name)) is not None:
                old_members = self.current_members(name)
                staying = {key: each for key, each in old_members.items() if each.session is None}
                dealing = self.layouts.deal(name, partitions, before=old_members, members=staying)
                self.layouts.replace(name, finish(dealing))
            self._restart(name, Ring(settings, version, version, points))
            if settings.handoff:
                self.restored.close(name, version, leap)

    def raise_versions(self, lowest: int) -> Incremental[None]:
        """See `Resource`."""
        for name, ring in list(self.table.rows.items()):
            if ring.version < lowest:
                raised = Ring(ring.settings, lowest, lowest, ring.points)
                if self._store.level >= CLOSED_RINGS:
                    # The segments may wait for a stand-in. They have no owner, and so no token.
                    self._store.put(self.table, name, raised)
                else:
                    self._restart(name, raised)
            yield

    # Helpers.

    def _restart(self, name: str, ring: Ring) -> None:
        """Store a ring that has no earlier versions, and no owners of handoff ranges."""
        self._store.put(self.table, name, ring)
        if ring.settings.handoff:
            self.handoff.end(name)
            self.handoff.begin(name, ring.settings.algorithm.width, ring.version)

    def _check_version(self, name: str, ring: Ring | None, version: int | None) -> None:
        """Raise unless the ring is at the expected version."""
        if version is None or (ring is not None and ring.version == version):
            return
        if ring is None:
            raise refuse(UnknownRing, ring=name)
        raise refuse(VersionConflict, ring=name, version=version, current=ring.version)

    def _full(self, name: str) -> bool:
        inside = self._members_by_ring[name]
        return len(inside) >= RingBounds.MEMBERS and len(self._present(name)) >= RingBounds.MEMBERS

    def _make(self, name: str, settings: Settings, payer: str, points: int = 0) -> Ring:
        version = self._store.counters.get("ring", 0) + 1
        ring = Ring(settings, version, version, points)
        self._ring_payers.put(self.table, name, ring, payer)
        self._store.set(self._members_by_ring, name, {})
        self._store.emit("ring.changed", name, version)
        if settings.handoff:
            self.handoff.begin(name, settings.algorithm.width, version)
        return ring

    def _next(
        self, name: str, ring: Ring, old_ring: Ring, member_id: str | None, payer: str
    ) -> Ring:
        """Store `ring` as the version after `old_ring`."""
        store = self._store
        version = old_ring.version + 1
        first = max(old_ring.first, version - RingBounds.RING_VERSIONS + 1)
        old_member = None if member_id is None else self._members_by_ring[name].get(member_id)
        change = Change(member_id, old_member, old_ring.settings)
        self._change_payers.put(self.changes, (name, version), change, payer)
        if first > old_ring.first:
            self._forget(name, first)
        made = Ring(ring.settings, version, first, ring.points)
        store.put(self.table, name, made)
        store.emit("ring.changed", name, version)
        return made

    def _forget(self, name: str, version: int) -> None:
        """Delete the undo records of a version."""
        self._change_payers.delete(self.changes, (name, version))
        self.layouts.forget(name, version)

    def _remove(self, name: str, member_id: str, *, dead: bool = False) -> Incremental[Ring]:
        ring, member = self.table.rows[name], self.members.rows[name, member_id]
        points = ring.points - member_points(ring.settings, member.weight)
        payer = self._member_payers.of((name, member_id))
        return self._change(
            name=name,
            ring=ring,
            points=points,
            member_id=member_id,
            old_member=member,
            member=None,
            payer=payer,
            dead=dead,
        )

    def _change(
        self,
        name: str,
        ring: Ring,
        points: int,
        member_id: str,
        old_member: Member | None,
        member: Member | None,
        payer: str,
        *,
        dead: bool = False,
    ) -> Incremental[Ring]:
        """Change one member, creating the next version.

        Args:
            points: total points of the ring after the change.
            payer: the identity that is charged for the member and for the record of the change.
            dead: the member leaves because its session has ended.
        """
        handoff = ring.settings.handoff
        inside = self._members_by_ring[name]
        old_hash_ring = (yield from self._points.load(name, ring, inside)) if handoff else None
        made = self._next(
            name, Ring(ring.settings, ring.version, ring.first, points), ring, member_id, payer
        )
        partitions = self.layouts.partitions(name)
        old_members = () if partitions is None else self.current_members(name)
        self._place(name, member_id, old_member, member, payer)
        if partitions is not None:
            members = self.current_members(name)
            layout = yield from self.layouts.deal(
                name, partitions, before=old_members, members=members, changed=member_id
            )
            self.layouts.replace(name, layout, made.version)
        if old_hash_ring is not None:
            new_hash_ring = yield from self._points.load(name, made, inside)
            change = MemberChange(
                version=made.version,
                id=member_id,
                was=old_member,
                members=inside,
                before=old_hash_ring,
                after=new_hash_ring,
                dead=dead,
            )
            yield from self.handoff.follow(name, change)
        return made

    def _place(
        self,
        name: str,
        member_id: str,
        old_member: Member | None,
        member: Member | None,
        payer: str,
    ) -> None:
        """Replace `old_member` with `member` in the table and its indexes. None means absent."""
        store = self._store
        inside = self._members_by_ring[name]
        holding = ("member", name, member_id)
        if old_member is not None and old_member.session is not None:
            self._sessions.remove_holding(old_member.session, holding)
        if member is None:
            self._member_payers.delete(self.members, (name, member_id))
            store.unset(inside, member_id)
            return
        self._member_payers.put(self.members, (name, member_id), member, payer)
        store.set(inside, member_id, member)
        if member.session is not None:
            self._sessions.add_holding(member.session, holding)

    def _check_points(self, name: str, points: int) -> None:
        if points > RingBounds.RING_POINTS:
            raise refuse(
                LimitReached,
                field="points",
                limit=RingBounds.RING_POINTS,
                reason="ring-points",
                ring=name,
                points=points,
            )

    def _check_unused(self, name: str, ring: Ring) -> None:
        """Raise RingInUse if the ring has members or outstanding acknowledgements."""
        waiting = self.handoff.waited_for(name) if ring.settings.handoff else []
        members = len(self._present(name))
        if members or waiting:
            raise refuse(
                RingInUse,
                ring=name,
                members=members,
                waiting=[self.handoff.incarnations.rows[name, born].member for born in waiting],
            )

    def _check_handoff(self, name: str, settings: Settings, member_id: str, member: Member) -> None:
        if member.session is None:
            raise refuse(SessionNeeded, ring=name, member=member_id)
        if settings.algorithm.relative and member.weight != 1:
            # One heavy member would own nearly all points, and hand them off in one entry.
            raise refuse(
                Malformed,
                field="weight",
                allowed="1",
                reason="handoff-weight",
                ring=name,
                hash=settings.hash,
            )
        if member_points(settings, member.weight) > RingBounds.HANDOFF_POINTS:
            raise refuse(
                LimitReached,
                field="points",
                limit=RingBounds.HANDOFF_POINTS,
                reason="handoff-points",
                ring=name,
            )
        if self.handoff.known_as(name, member_id, member.session) is None:
            self._check_leaving(member.session)

    def _check_leaving(self, session: int) -> None:
        """Limit a session's members in rings with handoff or partitions: all leave in one entry."""
        held = self._sessions.held_by(session)
        joined = [self.table.rows[name].settings for name, _ in held.get("member", ())]
        ending = len(held.get("former", ()))
        ending += sum(settings.handoff or settings.has_partitions for settings in joined)
        if ending >= RingBounds.HANDOFF_MEMBERS:
            raise refuse(
                LimitReached,
                field="session",
                limit=RingBounds.HANDOFF_MEMBERS,
                reason="handoff-members",
                session=session,
                members=ending,
            )

    def rebuild(self) -> None:
        """Rebuild the indexes from the tables."""
        self._members_by_ring = {name: {} for name in self.table.rows}
        for (name, member_id), member in self.members.rows.items():
            self._members_by_ring[name][member_id] = member
            if member.session is not None:
                self._sessions.holdings[member.session]["member", name, member_id] = True

        names = [name for name, ring in self.table.rows.items() if ring.settings.handoff]
        self.handoff.rebuild(self._members_by_ring, names)


def _matches(member: Member | None, session: int | None) -> bool:
    """Return whether the member exists with this session; None accepts any session."""
    return member is not None and session in (None, member.session)
