"""Response bodies for rings."""

from typing import Any, Literal, NotRequired, TypedDict

State = Literal["advice", "settled", "moving"]
"""Whether a member owns a key exclusively: never (advice), now (settled) or not yet (moving)."""


class RingChanged(TypedDict):
    """The ring's version after the request, and whether the request changed the ring."""

    name: str
    version: int
    changed: bool


class RingVersion(TypedDict):
    """The name and version of a ring."""

    name: str
    version: int


class Member(TypedDict):
    """A member of a ring."""

    id: str
    weight: float
    state: str
    address: NotRequired[str]
    zone: NotRequired[str]
    session: NotRequired[int]
    meta: NotRequired[dict[str, Any]]


class Ring(TypedDict):
    """One version of a ring."""

    name: str
    version: int
    virtual_nodes: int
    replicas: int
    hash: str
    handoff: bool
    members: list[Member]


class Rings(TypedDict):
    """A page of rings."""

    rings: list[RingVersion]
    next: str | None


class Place(TypedDict):
    """The members responsible for a key.

    In a ring with handoff, `token` and `session` identify the member that may serve the key.
    """

    members: list[str]
    version: int
    state: State
    token: NotRequired[int | None]
    session: NotRequired[int | None]


class Server(TypedDict, total=False):
    """The token and session of the member that may serve a key."""

    token: int | None
    session: int | None


class Places(TypedDict):
    """The members responsible for each key, and the serving member of each settled key."""

    members: dict[str, list[str]]
    version: int
    state: State
    settled: NotRequired[dict[str, Server]]


class Range(TypedDict):
    """The hexadecimal positions from `first` to `last`. `share` is their fraction of the ring."""

    first: str
    last: str
    share: float
    token: NotRequired[int]
    settled: NotRequired[bool]


class Ranges(TypedDict):
    """A page of the ranges that a member owns."""

    member: str
    version: int
    share: float
    ranges: list[Range]
    next: str | None


Move = TypedDict(
    "Move", {"first": str, "last": str, "share": float, "from": str | None, "to": str | None}
)
Plan = TypedDict(
    "Plan", {"from": int, "to": int, "share": float, "ranges": list[Move], "next": str | None}
)


class Share(TypedDict):
    """The fraction of a ring that a member owns."""

    id: str
    share: float


class Shares(TypedDict):
    """Each member's share of a ring.

    `around` lists the owners of evenly spaced positions, as indexes into `members`.
    """

    name: str
    version: int
    members: list[Share]
    around: list[int]
