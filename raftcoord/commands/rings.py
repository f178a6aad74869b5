"""Commands for hash rings, which assign keys to members.

Source: Karger et al., Consistent Hashing and Random Trees (STOC 1997). `raftcoord.hashring`
computes the points.
"""

from collections.abc import Iterable
from typing import ClassVar, Final, Literal

from raftcoord.commands import refusals
from raftcoord.commands.base import Command, Meta, Need, Reply


class RingBounds:
    """Limits on rings, in the units of `bounds`."""

    MEMBERS: Final = 1_000
    VIRTUAL_NODES: Final = 1_024
    WEIGHT_MIN: Final = 0.01
    WEIGHT: Final = 100.0
    RING_VERSIONS: Final = 128
    RING_POINTS: Final = 1 << 17
    """Points per ring."""
    HANDOFF_POINTS: Final = 1_024
    """Points per member of a handoff ring. Each is a range, and all are handed off in one entry."""
    HANDOFF_MEMBERS: Final = 16
    """Members per session in all rings with handoff or partitions. They leave in one entry."""
    PARTITIONS: Final = 4_096
    """Partitions per ring. With handoff, `HANDOFF_POINTS` applies: one member may own them all."""
    LOOKUP_PLACES: Final = 100_000
    """Keys times members per key, in one lookup."""


HashId = Literal["md5", "xxh64", "ketama"]
"""The algorithms of `raftcoord.hashring`."""
MemberState = Literal["active", "draining"]


class PutRing(Command, frozen=True, tag="ring.put"):
    """Command to create a ring or change its settings.

    Args:
        virtual_nodes: points per member of weight 1; None uses the algorithm's default.
        replicas: default number of members that a lookup returns.
        hash: hash algorithm.
        handoff: guarantee that at most one member may serve a key at a time.
        if_version: apply only if the ring has this version; likewise in the other ring commands.
        if_exists: True only updates, False only creates.
        partitions: a number of equal partitions, or their names, instead of the members' points.

    Errors: malformed, version-conflict, ring-in-use, unknown-ring, precondition-failed.
    """

    batch_places: ClassVar[int] = 16
    name: str
    virtual_nodes: int | None = None
    replicas: int = 1
    hash: HashId = "md5"
    handoff: bool = False
    if_version: int | None = None
    if_exists: bool | None = None
    partitions: int | tuple[str, ...] | None = None

    def needs(self) -> Iterable[Need]:
        return (Need("write", "rings", self.name),)


class JoinRing(Command, frozen=True, tag="ring.join"):
    """Command to add or update a member. A missing ring is created with default settings.

    Args:
        weight: 0.01-100; multiplies the member's points.
        address: passed on to clients.
        meta: passed on to clients.
        session: the member leaves when this session ends.
        zone: failure domain; lookups prefer members in different zones.
        state: a draining member stays in the ring but gets no keys.
        if_exists: True only updates, False only adds.
        if_session: only update a member that has this session.

    Errors: session-gone, session-needed, limit-reached, malformed, version-conflict,
    unknown-member, precondition-failed.
    """

    batch_places: ClassVar[int] = 16
    ring: str
    member: str
    weight: float = 1.0
    address: str | None = None
    meta: Meta | None = None
    session: int | None = None
    zone: str | None = None
    state: MemberState = "active"
    if_version: int | None = None
    if_exists: bool | None = None
    if_session: int | None = None

    def needs(self) -> Iterable[Need]:
        return (Need("write", "rings", self.ring),)


class LeaveRing(Command, frozen=True, tag="ring.leave"):
    """Command to remove a member. It has no effect if the member is not in the ring.

    Args:
        if_session: a member with another session counts as absent, so a replaced process cannot
            remove its successor.

    Errors: unknown-ring, version-conflict.
    """

    essential: ClassVar[bool] = True
    batch_places: ClassVar[int] = 16
    ring: str
    member: str
    if_version: int | None = None
    if_session: int | None = None

    def needs(self) -> Iterable[Need]:
        return (Need("write", "rings", self.ring),)


class AcknowledgeRing(Command, frozen=True, tag="ring.acknowledge"):
    """Confirmation that a member has stopped serving the keys that it lost up to `version`.

    Args:
        session: the member's session. Other sessions with the same member id are not affected.

    Errors: unknown-ring, unknown-version, session-gone.
    """

    priority: ClassVar[bool] = True

    ring: str
    member: str
    version: int
    session: int

    def needs(self) -> Iterable[Need]:
        return (Need("write", "rings", self.ring),)


class DeleteRing(Command, frozen=True, tag="ring.delete"):
    """Command to delete a ring and its members.

    Errors: unknown-ring, version-conflict, ring-in-use.
    """

    essential: ClassVar[bool] = True
    batch_places: ClassVar[int] = 64
    name: str
    if_version: int | None = None

    def needs(self) -> Iterable[Need]:
        return (Need("write", "rings", self.name),)


class RingChanged(Reply, frozen=True, tag="ring.changed"):
    """The ring's current version, and whether the command changed the ring."""

    name: str
    version: int
    changed: bool


class RingDeleted(Reply, frozen=True, tag="ring.deleted"):
    """Confirmation that a ring was deleted, with its last version."""

    name: str
    version: int


_SENTENCES: refusals.Sentences = {
    "limit-reached:handoff-members": (
        "session {session} has {members} members in rings with handoff or partitions, the maximum;"
        " open another session"
    ),
    "limit-reached:handoff-points": (
        "a member of handoff ring {ring} may have at most {limit} points; lower virtual_nodes or"
        " the weight"
    ),
    "limit-reached:ring-members": "ring {ring} has {limit} members, the maximum; remove one first",
    "limit-reached:ring-points": (
        "ring {ring} would have {points} points, more than the limit of {limit}; lower"
        " virtual_nodes or the weights"
    ),
    "malformed:handoff-weight": "ring {ring} uses {hash} with handoff, so weight must be 1",
    "malformed:partition-count": (
        "ring {ring} would have {partitions} partitions; allowed: 1 to 4096, or 1024 with handoff"
    ),
    "malformed:partition-repeated": "partitions has the name {partition!r} twice; list it once",
    "malformed:partition-settings": "a ring with partitions takes no {field}; omit it",
    "malformed:replicas": "replicas must be 1 to 1000",
    "malformed:virtual-nodes": "virtual_nodes must be 1 to 1024",
    "malformed:weight": "weight must be 0.01 to 100",
    "precondition-failed:member": "ring {ring} already has a member {name}",
    "precondition-failed:ring": "ring {name} already exists, at version {version}",
    "ring-in-use": lambda fields: (
        f"ring {fields['ring']} has {fields['members']} members, and"
        f" {len(fields['waiting'])} former members have not acknowledged; remove all members, then"
        " let them acknowledge or end their sessions"
    ),
    "session-needed": "members of handoff ring {ring} need a session; open one and pass it",
    "unknown-member": "ring {ring} has no member {member}",
    "unknown-ring": "ring {ring} does not exist",
    "unknown-version": "ring {ring} has no version {version}; the latest is {current}",
    "version-conflict": (
        "ring {ring} is at version {current}, not {version}; read it again and retry"
    ),
}
refusals.explain(_SENTENCES)
