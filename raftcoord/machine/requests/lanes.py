"""Lanes: series of idempotency keys of which only the latest is kept.

A key of the form `raftcoord-lane:LANE:NUMBER` states that its client has finished with all lower
numbers of that lane. The reply to the previous one is then deleted, and a late duplicate of any
lower one is rejected. A client thus needs one stored reply per concurrent request, at any rate.

A lane is kept as long as its latest key would be. Below feature level 4 these are ordinary keys.

Source: Ongaro, Consensus: Bridging Theory and Practice (2014) §6.3; RFC 8881 §2.10.6.1.
"""

import re
from typing import Final, NamedTuple

from raftcoord.commands import bounds
from raftcoord.commands.refusals import refuse
from raftcoord.errors import Stale
from raftcoord.machine.store.accounts import Cost
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import Record, Store, Table

_KEY: Final = re.compile(rf"({bounds.LANE_PREFIX}.+:)([1-9][0-9]{{0,17}})")


class Lane(Record, frozen=True):
    """Highest number that a lane has executed, and the cluster time at which it is forgotten."""

    identity: str
    number: int
    ends: int


class Position(NamedTuple):
    """Place of a key in its lane.

    Args:
        lane: key in the table of lanes.
        previous: name of the key that this one replaces, if any.
    """

    lane: str
    number: int
    previous: str | None


def lane_owner(identity: str) -> str:
    """Return the owner that is charged for an identity's lanes and their keys.

    It differs from that of its other keys. Without access control all callers are one identity,
    and a flood of ordinary keys would otherwise stop every Python client.
    """
    return f"{identity} (lanes)".lstrip()


class Lanes:
    """The table of lanes."""

    def __init__(self, store: Store, deadlines: Deadlines) -> None:
        self._store = store
        self._deadlines = deadlines
        cost = Cost(
            "idempotency",
            480,
            owner=lambda _, lane: lane_owner(lane.identity),
            identity=lambda _, lane: lane.identity,
        )
        self.table: Table[str, Lane] = Table(
            store, "lanes", str, Lane, survives_restore=False, cost=cost
        )
        deadlines.on("lane", self._expire, survives_restore=False)

    def locate(self, identity: str, name: str) -> Position | None:
        """Return the position of an unused key, or None for an ordinary key.

        Raises Stale if its lane has moved on.
        """
        match = _KEY.fullmatch(name)
        if match is None:
            return None
        prefix, number = match[1], int(match[2])
        key = qualified(identity, prefix)
        lane = self.table.get(key)
        if lane is None or lane.ends <= self._store.clock or lane.number == number:
            return Position(key, number, None)
        if lane.number > number:
            raise refuse(Stale, field="Idempotency-Key", key=name, reason="lane")
        return Position(key, number, f"{prefix}{lane.number}")

    def advance(self, identity: str, position: Position) -> None:
        """Record that a key has been executed."""
        ends = self._store.time + bounds.IDEMPOTENCY_RETENTION
        self._store.put(self.table, position.lane, Lane(identity, position.number, ends))
        self._deadlines.arm_by(("lane", position.lane), ends)

    def _expire(self, key: str) -> None:
        ends = self.table[key].ends
        if ends > self._store.clock:
            self._deadlines.arm(("lane", key), ends)
        else:
            self._store.delete(self.table, key)
            self._deadlines.disarm(("lane", key))


def qualified(identity: str, name: str) -> str:
    """Return a unique name for an identity's key. A tuple would take two more objects per key."""
    return f"{len(identity)} {identity}{name}"
