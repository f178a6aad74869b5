"""Stored records of rings, and the views shown to callers."""

from typing import NamedTuple

from msgspec import Struct

from raftcoord.commands import Meta
from raftcoord.hashring import ALGORITHMS, Algorithm
from raftcoord.hashring.partitions import KEY_ALGORITHM, PARTITIONS_HASH, Dealt, Partitions
from raftcoord.machine.rings.ranges import Ranges, Shares
from raftcoord.machine.store.tables import Record
from raftcoord.shared.incremental import Incremental


class Settings(Record, frozen=True):
    """Settings of a ring; see `PutRing`."""

    virtual_nodes: int
    replicas: int
    hash: str
    handoff: bool

    @property
    def has_partitions(self) -> bool:
        """Whether the ring has a `Layout`. Its `virtual_nodes` is then 0."""
        return self.hash == PARTITIONS_HASH

    @property
    def algorithm(self) -> Algorithm:
        """The algorithm that places the keys."""
        return KEY_ALGORITHM if self.hash == PARTITIONS_HASH else ALGORITHMS[self.hash]


class Member(Record, frozen=True):
    """Member of a ring.

    Args:
        session: the member leaves when this session ends.
        born: in a handoff ring, the version in which the member joined with this session.
    """

    weight: float
    address: str | None
    meta: Meta | None
    session: int | None
    zone: str | None
    state: str
    born: int | None = None


class Change(Record, frozen=True):
    """Undo record of one version: the changed member and the settings, as they were before."""

    id: str | None
    before: Member | None
    settings: Settings


class Ring(Record, frozen=True):
    """A ring. `first` is the oldest retained version, `points` the total over all members."""

    settings: Settings
    version: int
    first: int
    points: int


class MemberView(Struct, frozen=True, gc=False):
    """A member as shown to callers."""

    id: str
    weight: float
    address: str | None
    meta: Meta | None
    session: int | None
    zone: str | None
    state: str


class RingView(Struct, frozen=True, gc=False):
    """One version of a ring as shown to callers, members in the order of their ids.

    Args:
        partitions, dealt: None if the ring has no partitions.
    """

    name: str
    version: int
    virtual_nodes: int
    replicas: int
    hash: str
    handoff: bool
    members: tuple[MemberView, ...]
    partitions: Partitions | None = None
    dealt: Dealt | None = None


class Found(Struct, frozen=True, gc=False):
    """Result of looking up one key.

    In a handoff ring the first member owns the key, and the following fields apply.

    Args:
        moving: the owner may not serve the key yet.
        token: the version since which it owns the key.
        session: the owner's session. The same member id with another session may not serve the key.
    """

    members: tuple[str, ...]
    version: int
    moving: bool = False
    token: int | None = None
    session: int | None = None


class Owned(NamedTuple):
    """Ranges that a member owns in one version.

    Args:
        digits: hexadecimal digits per position.
        ranges: (first, last); in a handoff ring, (first, last, token, settled).
    """

    version: int
    digits: int
    ranges: Incremental[Ranges]


class Plan(NamedTuple):
    """Ranges that move between two versions, as (first, last, former owner, new owner)."""

    before: int
    after: int
    digits: int
    ranges: Incremental[Ranges]


class Whole(NamedTuple):
    """Division of the `size` positions of one version among its members."""

    version: int
    size: int
    shares: Incremental[Shares]
