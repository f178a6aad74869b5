"""Histories of rings, their handoff and the processes that serve their keys."""

from __future__ import annotations

from typing import Any

from chaos.history import Operation
from tests.chaos.checkers.histories import closed, history, op, opened, writes


def change(begin: float, end: float | None, verb: str, version: int = 0, **more: Any) -> Operation:
    answer = {"version": version, "changed": more.pop("changed", True)} if version else None
    return op(begin, end, f"ring.{verb}", ring="R", answer=answer, **more)


def join(begin: float, end: float | None, member: str, version: int = 0, **more: Any) -> Operation:
    return change(begin, end, "join", version, member=member, **more)


def read(at: float, version: int, *members: str, nodes: int = 128, **fields: Any) -> Operation:
    shown = [{"id": name, "weight": 1.0, **fields} for name in members]
    answer = {"version": version, "members": shown, "virtual_nodes": nodes}
    return op(at, at + 1, "ring.read", ring="R", answer=answer)


def absent(at: float) -> Operation:
    return op(at, at + 1, "ring.read", ring="R", slug="unknown-ring")


def settled(at: float, session: int, token: int) -> Operation:
    """Build a lookup of a key that is settled for this session."""
    answer = {"members": ["a"], "version": 1, "state": "settled"}
    answer |= {"session": session, "token": token}
    return op(at, at + 1, "ring.lookup", ring="R", key="k", answer=answer)


def ack(begin: float, end: float | None, version: int, ring: str = "R") -> Operation:
    return op(begin, end, "ring.ack", ring=ring, member="a", version=version, session=1)


def owns(begin: float, end: float | None, by: str, token: int) -> Operation:
    """Build a process's ownership of a key. The session has the number of the token."""
    return op(begin, end, "native.own", by=by, name="key", token=token, session=token)


def claims(at: float, by: str, token: int) -> Operation:
    return op(at, at + 0.001, "native.claim", by=by, name="key", token=token)


def member(begin: float, end: float) -> Operation:
    return op(begin, end, "native.member", ring="R", member="m", process="a", session=1)


def processes(at: float, *names: str, ring: str = "R") -> Operation:
    """Build a read of the processes in the ring."""
    answer = {"members": [{"id": "m", "meta": {"process": name}} for name in names]}
    return op(at, at + 0.01, "native.ring", ring=ring, answer=answer)


def moving(at: float) -> Operation:
    answer = {"ranges": [{"token": 5, "settled": False}]}
    return op(at, at, "native.ranges", member="m", answer=answer)


JOINED = join(0, 1, "a", 1)
TWO_OF_A_SESSION = [
    opened(0, 1, 5, ttl=3.0),
    join(1, 1.1, "a", 1, session=5),
    join(1.2, 1.3, "b", 2, session=5),
]
DELETED = [change(0, 1, "put", 1, virtual_nodes=16), join(2, 3, "a", 2), change(4, 5, "delete", 2)]
OWNED = [opened(0, 0.1, 1, 60), opened(0.2, 0.3, 2, 60), JOINED, settled(2, 1, 5)]
LEASED = [JOINED, op(1, 1.01, "native.session", id=1, answer={"expires_in": 3.0})]

VALID = {
    "a restored cluster begins with an empty ring": history(
        read(0, 7), join(2, 3, "a", 8), restored=True
    ),
    "the members of a session leave at once, each with a version": [
        *TWO_OF_A_SESSION,
        join(4, 5, "c", 5),
        read(5, 5, "c"),
    ],
    "an expired session's members stay until it is collected": [
        *TWO_OF_A_SESSION,
        closed(4, 5, 5, slug="unknown-session"),
        read(6, 2, "a", "b", session=5),
    ],
    "a recreated ring starts above all deleted rings": [
        *DELETED,
        absent(6),
        join(8, 9, "b", 7),
        read(10, 7, "b"),
    ],
    "an unacknowledged join recreates a ring": [*DELETED, join(6, None, "b"), read(8, 7, "b")],
    "an unacknowledged delete takes effect late": [
        JOINED,
        change(2, None, "delete"),
        read(8, 1, "a"),
        absent(18),
    ],
    "a key moves after an unacknowledged ack": [*OWNED, ack(4, None, 6), settled(5, 2, 6)],
    "a key moves after its owner's session": [*OWNED, closed(4, 6, 1), settled(5, 2, 6)],
    "a key returns to an owner that never released it": [*OWNED, settled(5, 1, 7)],
    "a key moves after the lease of a killed owner": [
        *LEASED,
        owns(0, None, "a", 1),
        owns(4, None, "b", 2),
    ],
    "a member expires": [*LEASED, member(0, 9), processes(5)],
    "a member is not in another ring": [*LEASED, member(0, 5), processes(2, ring="Q")],
    "a member is replaced": [*LEASED, member(0, 1.5), processes(2, "b")],
    "a handoff waits for a lease": [*writes(0, 6), moving(1), moving(5)],
}

INVALID = {
    "not linearizable": {
        "the first version in a new cluster is not 1": history(join(0, 1, "a", 5), fresh=True),
        "a first join changes nothing": [JOINED, join(2, 3, "b", 2, changed=False)],
        "a ring disappears": [JOINED, absent(2)],
        "a wrong weight": [JOINED, read(2, 1, "a", weight=2.0)],
        "a wrong version in a listing": [
            JOINED,
            op(2, 3, "rings.list", answer={"rings": [{"name": "R", "version": 2}]}),
        ],
        "one member of a session leaves alone": [*TWO_OF_A_SESSION, read(4, 3, "b", session=5)],
        "members leave before their session ends": [*TWO_OF_A_SESSION, read(1.5, 4)],
        "members stay after their session was closed": [
            *TWO_OF_A_SESSION,
            closed(2, 3, 5),
            read(4, 2, "a", "b", session=5),
        ],
        "a deleted ring is seen": [*DELETED, read(6, 2, "a", nodes=16)],
        "a recreated ring repeats a version": [*DELETED, join(6, 7, "b", 2)],
        "settings are ignored": [*DELETED[:2], read(4, 2, "a")],
    },
    "two owners of a key": {
        "before the ack": [*OWNED, settled(4, 2, 6), ack(6, 7, 6)],
        "after the ack of an older version": [*OWNED, ack(4, 5, 5), settled(6, 2, 7)],
        "after the ack of another ring": [*OWNED, ack(4, 5, 9, ring="Q"), settled(6, 2, 7)],
    },
    "ownership tokens decrease": {"a lower token": [*OWNED, ack(4, 5, 8), settled(6, 2, 4)]},
    "ownership token repeated": {"the same token": [*OWNED, ack(4, 5, 8), settled(6, 2, 5)]},
    "two owners": {
        "a handoff during on_revoked": [*LEASED, owns(0, 2, "a", 1), owns(1, None, "b", 2)],
        "a claim after a pause": [claims(5, "b", 2), claims(6, "a", 1)],
        "one token for two processes": [claims(1, "a", 1), claims(9, "b", 1)],
    },
    "member removed": {"by its predecessor": [*LEASED, member(0, 5), processes(2)]},
    "handoff stuck": {"a range stays unsettled": [*writes(0, 20), moving(1), moving(18)]},
    "nothing acknowledged": {
        "no member gets a key": [JOINED, *(member(at, at + 1) for at in range(10))],
        "no member runs a task": [
            JOINED,
            *(member(at, at + 1) for at in range(10)),
            owns(0, 1, "a", 1),
            op(20, 21, "native.ring", ring="P", answer={"partitions": ["u"], "members": []}),
        ],
    },
}
