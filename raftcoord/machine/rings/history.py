"""Reconstruction of earlier versions of a ring.

Each change records the previous value, so an older version is the current one with the changes
reverted, newest first.
"""

from collections.abc import Mapping
from typing import NamedTuple

from raftcoord.commands.refusals import refuse
from raftcoord.errors import HashChanged, UnknownVersion, VersionForgotten
from raftcoord.hashring import HashRing
from raftcoord.hashring.partitions import Dealt, PartitionRing, Partitions
from raftcoord.machine.rings.records import Change, Member, MemberView, Ring, RingView, Settings
from raftcoord.shared.incremental import Incremental


class RingVersion(NamedTuple):
    """Contents of one version of a ring. Without partitions, the last two are None."""

    version: int
    settings: Settings
    members: dict[str, Member]
    partitions: Partitions | None = None
    dealt: Dealt | None = None


def at_version(
    name: str,
    ring: Ring,
    members: dict[str, Member],
    changes: Mapping[tuple[str, int], Change],
    version: int | None,
) -> RingVersion:
    """Return the ring at a version; None means the current one.

    Args:
        members: the current members; modified in place.

    Raises:
        UnknownVersion: the ring has not reached this version.
        VersionForgotten: the version has been compacted.
    """
    if version is None:
        version = ring.version
    if version < ring.first:
        raise VersionForgotten(
            f"version {version} of ring {name} is not kept; the oldest is {ring.first}",
            ring=name,
            version=version,
            oldest=ring.first,
        )
    if version > ring.version:
        raise unknown_version(name, ring, version)
    settings = ring.settings
    for number in range(ring.version, version, -1):
        change = changes[name, number]
        settings = change.settings
        if change.id is not None and change.before is not None:
            members[change.id] = change.before
        elif change.id is not None:
            del members[change.id]
    return RingVersion(version, settings, members)


def unknown_version(name: str, ring: Ring, version: int) -> UnknownVersion:
    return refuse(UnknownVersion, ring=name, version=version, current=ring.version)


def view(name: str, then: RingVersion) -> RingView:
    """Return a ring version as shown to callers."""
    settings = then.settings
    members = [
        MemberView(
            id=member_id,
            weight=member.weight,
            address=member.address,
            meta=member.meta,
            session=member.session,
            zone=member.zone,
            state=member.state,
        )
        for member_id, member in sorted(then.members.items())
    ]
    return RingView(
        name=name,
        version=then.version,
        virtual_nodes=settings.virtual_nodes,
        replicas=settings.replicas,
        hash=settings.hash,
        handoff=settings.handoff,
        members=tuple(members),
        partitions=then.partitions,
        dealt=then.dealt,
    )


def active_members(members: Mapping[str, Member | None]) -> tuple[dict[str, float], dict[str, str]]:
    """Return the weights and zones of the active members."""
    active = {
        member_id: member
        for member_id, member in members.items()
        if member is not None and member.state == "active"
    }
    weights = {member_id: member.weight for member_id, member in active.items()}
    zones = {name: member.zone for name, member in active.items() if member.zone is not None}
    return weights, zones


def points_at(then: RingVersion, near: HashRing) -> Incremental[HashRing]:
    """Derive the points of one version from those of another, if their settings allow it."""
    settings = then.settings
    if then.dealt is not None:
        return PartitionRing.build(*active_members(then.members), then.dealt)
    if (settings.virtual_nodes, settings.hash) != (near.virtual_nodes, near.algorithm.id):
        near = HashRing((), settings.virtual_nodes, settings.hash)
    return near.changed_incrementally(*active_members(then.members))


def check_comparable(name: str, then: RingVersion, now: RingVersion) -> None:
    """Raise HashChanged if the versions use different algorithms."""
    before = then.settings.algorithm.id
    after = now.settings.algorithm.id
    if before != after:
        raise HashChanged(
            f"ring {name} had {before} points in version {then.version}, and has"
            f" {after} points in the other; these cannot be compared",
            ring=name,
            before=before,
            after=after,
        )
