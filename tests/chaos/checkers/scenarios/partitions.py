"""Histories of rings with partitions."""

from __future__ import annotations

from typing import Any

from chaos.history import Operation
from tests.chaos.checkers.histories import op, opened

RING = "dealt/R"


def read(
    version: int, partitions: int | str, *members: dict[str, Any], at: float | None = None
) -> Operation:
    """Build a read, by default at the time `version`. Each letter of `partitions` is a name."""
    shown = partitions if isinstance(partitions, int) else list(partitions)
    answer = {"version": version, "partitions": shown, "members": list(members)}
    begin = version if at is None else at
    return op(begin, begin + 0.1, "ring.read", ring=RING, answer=answer)


def has(member: str, partitions: str | range, **fields: Any) -> dict[str, Any]:
    shown = {"id": member, "weight": 1.0, "state": "active", "partitions": list(partitions)}
    return shown | fields


def change(verb: str, version: int, **arguments: Any) -> Operation:
    answer = {"version": version, "changed": True}
    return op(version - 0.5, version - 0.4, f"ring.{verb}", ring=RING, answer=answer, **arguments)


def lookup(version: int, key: str, member: str, **fields: Any) -> Operation:
    answer = {"version": version, "members": [member], **fields}
    return op(version + 0.2, version + 0.3, "ring.lookup", ring=RING, key=key, answer=answer)


def settled(version: int, member: str, session: int) -> Operation:
    return lookup(version, "u", member, state="settled", session=session, token=version)


CREATED = change("put", 1, partitions=list("zyxwvu"))
TWO = [CREATED, read(3, "uvwxyz", has("a", "uvw"), has("b", "xyz"))]
HALVES = [change("put", 1, partitions=2), read(3, 2, has("a", range(1)), has("b", range(1, 2)))]
"""The MD5 of "a" is in the lower half, and that of "b" in the upper one."""
HANDED = [
    opened(0, 0.1, 1, 60),
    opened(0.2, 0.3, 2, 60),
    read(2, "u", has("a", "u", session=1)),
    settled(2, "a", 1),
    read(3, "u", has("b", "u", session=2)),
]

VALID = {
    "a new member takes partitions from both others": [
        *TWO,
        change("join", 4, member="c"),
        read(4, "uvwxyz", has("a", "uv"), has("b", "xy"), has("c", "wz")),
        lookup(4, "w", "c"),
    ],
    "partitions follow the weights": [
        CREATED,
        read(3, 7, has("a", range(5), weight=3.0), has("b", range(5, 7))),
    ],
    "the only member drains": [CREATED, read(3, "uv", has("a", "", state="draining"))],
    "a partition fills the gap of removed names": [
        *TWO,
        read(4, "uvwx", has("a", "uv"), has("b", "wx")),
    ],
    "two changes pass a partition between other members": [
        *TWO,
        read(5, "uvwxyz", has("a", "uvx"), has("b", "wyz")),
    ],
    "keys fall into equal slices": [*HALVES, lookup(3, "a", "a"), lookup(3, "b", "b")],
    "a partition moves after its owner's ack": [
        *HANDED,
        op(2.6, 2.7, "ring.ack", ring=RING, member="a", version=3, session=1),
        settled(3, "b", 2),
    ],
}

INVALID = {
    "partitions uneven": {
        "equal members differ by two": [read(3, "uvwx", has("a", "uvw"), has("b", "x"))],
        "a weight is ignored": [read(3, "uvwx", has("a", "uv", weight=3.0), has("b", "wx"))],
    },
    "partition moved needlessly": {
        "between two others, in a join": [
            *TWO,
            read(4, "uvwxyz", has("a", "ux"), has("b", "yz"), has("c", "vw")),
        ],
        "for a new name": [*TWO, read(4, "tuvwxyz", has("a", "uvwx"), has("b", "tyz"))],
        "both to and from the changed member": [
            *TWO,
            read(4, "uvwxyz", has("a", "uvxy", weight=2.0), has("b", "wz")),
        ],
    },
    "partition without one owner": {
        "two members list it": [read(3, "uv", has("a", "uv"), has("b", "v"))],
        "no member lists it": [read(3, "uvw", has("a", "u"), has("b", "v"))],
        "a draining member keeps it": [
            read(3, "uv", has("a", "u"), has("b", "v", state="draining"))
        ],
    },
    "two contents of a version": {
        "two reads differ": [*TWO, read(3, "uvwxyz", has("a", "xyz"), has("b", "uvw"), at=4)],
        "a lookup names another member": [*TWO, lookup(3, "u", "b")],
        "a lookup uses another slice": [*HALVES, lookup(3, "a", "b")],
        "a lookup names another session": [*HANDED, settled(3, "b", 1)],
        "a put is lost": [*TWO, change("put", 3, partitions=["u"])],
        "a new weight is lost": [*TWO, change("join", 3, member="a", weight=2.0)],
        "a leave is lost": [*TWO, change("leave", 3, member="a")],
    },
    "ring versions decrease": {"an old version is read": [*TWO, read(1, "uvwxyz", at=4)]},
    "two owners of a key": {"a partition moves before the ack": [*HANDED, settled(3, "b", 2)]},
}
