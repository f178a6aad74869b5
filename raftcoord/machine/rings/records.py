"""What stands in the tables of rings, and what callers see of it."""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec import Struct

from raftcoord.commands import Meta
from raftcoord.hashring import Move, Span
from raftcoord.machine.store.tables import Record


class Settings(Record, frozen=True):
    """What `ring.put` says."""

    virtual_nodes: int
    replicas: int
    hash: str
    handoff: bool


class Member(Record, frozen=True):
    """A member; `session` is the one it leaves with.

    born: the version in which it came with this session, where the ring hands over.
    """

    weight: float
    address: str | None
    meta: Meta | None
    session: int | None
    zone: str | None
    state: str
    born: int | None = None


class Change(Record, frozen=True):
    """What one version changed: a member, or the settings. Both as they stood before it."""

    id: str | None
    before: Member | None
    settings: Settings


class Ring(Record, frozen=True):
    """A ring. `first` is the oldest version kept; `points` of all members together."""

    settings: Settings
    version: int
    first: int
    points: int


class MemberView(Struct, frozen=True, gc=False):
    """A member as callers see it."""

    id: str
    weight: float
    address: str | None
    meta: Meta | None
    session: int | None
    zone: str | None
    state: str


class RingView(Struct, frozen=True, gc=False):
    """One version of a ring as callers see it, members in the order of their ids."""

    name: str
    version: int
    virtual_nodes: int
    replicas: int
    hash: str
    handoff: bool
    members: tuple[MemberView, ...]


class Found(Struct, frozen=True, gc=False):
    """The members for a key, and the version that says so.

    Where the ring hands over, the first of them owns the key. `moving` says that it may not serve
    it yet; else `token` says since which version it owns it, and `session` which incarnation it is:
    one that has the same id under another session may not.
    """

    members: tuple[str, ...]
    version: int
    moving: bool = False
    token: int | None = None
    session: int | None = None


class Owned(NamedTuple):
    """What belongs to a member in a version; positions have `digits` hexadecimal digits.

    spans: first and last position; where the ring hands over, also token and whether it is settled.
    """

    version: int
    digits: int
    spans: Iterator[Span] | Iterator[tuple[int, int, int, bool]]


class Plan(NamedTuple):
    """What moves between two versions."""

    before: int
    after: int
    digits: int
    moves: Iterator[Move]
