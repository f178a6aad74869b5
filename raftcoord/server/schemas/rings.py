"""Response bodies for rings."""

from typing import Annotated, Literal, NotRequired, TypedDict

from raftcoord.server.schemas.common import Next
from raftcoord.shared.results import MemberState
from raftcoord.validation.meanings import means

State = Literal["advice", "settled", "moving"]
"""Whether a member owns a key exclusively: never (advice), now (settled) or not yet (moving)."""

_State = Annotated[
    State,
    means(
        "`advice` in a ring without handoff. Otherwise `settled` if the owner may serve the key,"
        " or `moving` if no member may yet."
    ),
]
_Version = Annotated[int, means("the version of the ring, which rises with each change.")]
_First = Annotated[str, means("the first position of the range, in hexadecimal.")]
_Last = Annotated[str, means("the last position of the range, in hexadecimal.")]
_Share = Annotated[float, means("its fraction of the ring, from 0 to 1.")]
_Total = Annotated[float, means("the fraction of the ring in the ranges of all pages.")]


class RingChanged(TypedDict):
    """A ring after a request.

    Attributes:
        changed: false if the ring was already as requested.
    """

    name: str
    version: _Version
    changed: bool


class RingVersion(TypedDict):
    """The name and version of a ring."""

    name: str
    version: _Version


class Ring(TypedDict):
    """One version of a ring.

    Attributes:
        virtual_nodes: points on the ring for a member of weight 1; 0 with partitions.
        replicas: the number of members that a lookup returns by default.
        hash: the function that places points and keys, or `partitions`. A client that computes
            owners itself must refuse a value that it does not know.
        handoff: whether at most one member may serve a key at any time.
        partitions: their number, or their sorted names, if the ring has partitions.
    """

    name: str
    version: _Version
    virtual_nodes: int
    replicas: int
    hash: str
    handoff: bool
    members: list[MemberState]
    partitions: NotRequired[int | list[str]]


class Rings(TypedDict):
    """A page of rings."""

    rings: list[RingVersion]
    next: Next[str]


class Place(TypedDict):
    """The members responsible for a key.

    Attributes:
        members: their ids. The first one owns the key.
        token: with handoff, the fencing token of the member that may serve the key.
        session: with handoff, the session of that member.
        partition: the number or name of the key's partition, if it was asked for and exists.
    """

    members: list[str]
    version: _Version
    state: _State
    token: NotRequired[int | None]
    session: NotRequired[int | None]
    partition: NotRequired[int | str]


class Server(TypedDict, total=False):
    """The member that may serve a key.

    Attributes:
        token: its fencing token for the key.
        session: the id of its session.
    """

    token: int | None
    session: int | None


class Places(TypedDict):
    """The members responsible for several keys.

    Attributes:
        members: the ids of the members, by key. The first one owns the key.
        settled: with handoff, the member that may serve each settled key. `state` is `moving` if
            any key is.
    """

    members: dict[str, list[str]]
    version: _Version
    state: _State
    settled: NotRequired[dict[str, Server]]


class Range(TypedDict):
    """A range of positions on the ring.

    Attributes:
        token: with handoff, the fencing token for its keys.
        settled: with handoff, whether the member may serve its keys.
    """

    first: _First
    last: _Last
    share: _Share
    token: NotRequired[int]
    settled: NotRequired[bool]


class Ranges(TypedDict):
    """A page of the ranges that a member owns."""

    member: str
    version: _Version
    share: _Total
    ranges: list[Range]
    next: Next[str]


Move = TypedDict(
    "Move",
    {
        "first": _First,
        "last": _Last,
        "share": _Share,
        "from": Annotated[str | None, means("the previous owner; null if there was none.")],
        "to": Annotated[str | None, means("the new owner; null if there is none.")],
    },
)
Plan = TypedDict(
    "Plan",
    {
        "from": Annotated[int, means("the version before the change.")],
        "to": Annotated[int, means("the version after the change.")],
        "share": _Total,
        "ranges": list[Move],
        "next": Next[str],
    },
)
Move.__doc__ = "A range that changes its owner."
Plan.__doc__ = "A page of the ranges that change their owner between two versions."


class Share(TypedDict):
    """The fraction of a ring that a member owns."""

    id: str
    share: _Share


MovingPartition = TypedDict(
    "MovingPartition",
    {
        "id": Annotated[int | str, means("the partition's number or name.")],
        "from": Annotated[str, means("the member that has not yet acknowledged its loss.")],
        "to": Annotated[str | None, means("the new owner; null if there is none.")],
    },
)
MovingPartition.__doc__ = "A partition that waits for its previous owner."


class OwedHandoff(TypedDict):
    """A member that has not acknowledged the loss of keys. It may have left the ring.

    Attributes:
        member: the member's id.
        session: the session that must acknowledge, or end.
        version: the version that it must acknowledge.
        share: the fraction of the ring that waits for it.
        owed_for: seconds that it has owed the handoff, at most since this node's start.
    """

    member: str
    session: int
    version: int
    share: float
    owed_for: float


class Moving(TypedDict):
    """The part of a handoff ring that no member may serve.

    Attributes:
        share: its fraction of the ring.
        owed: the members that it waits for.
        count: the number of its ranges.
        ranges: the first 100 of them.
        around: its positions, as indexes into the ring's `around`.
        partitions: all that are moving, if the ring has partitions.
    """

    share: float
    owed: list[OwedHandoff]
    count: int
    ranges: list[Move]
    around: list[int]
    partitions: NotRequired[list[MovingPartition]]


class Shares(TypedDict):
    """Each member's share of a ring.

    Attributes:
        around: for a drawing, the owners of 720 evenly spaced positions, as indexes into `members`.
        moving: present while a member owes a handoff, unless the request names a version.
    """

    name: str
    version: _Version
    members: list[Share]
    around: list[int]
    moving: NotRequired[Moving]
