"""Consistent hashing, shared by the server, the clients and the tests.

- A member has points on the ring and a key has a position; `algorithms` computes both.
- A key belongs to the member with the first point at or after its position, wrapping around at the
  end of the ring.
- Equal points are ordered bytewise by member id, regardless of the order of joining.
- The n members for a key are the first n distinct ones clockwise from its position.

Source: Karger et al., Consistent Hashing and Random Trees (STOC 1997) §4.
"""

from raftcoord.hashring.algorithms import (
    ALGORITHMS,
    Algorithm,
    point_count,
    points,
    position,
    position_hex,
)
from raftcoord.hashring.ring import DEFAULT_BALANCE, HashRing, Spread
from raftcoord.hashring.spans import (
    Move,
    Span,
    moved,
    moved_incrementally,
    owned,
    owned_incrementally,
)
from raftcoord.hashring.table import Table

DEFAULT_VIRTUAL_NODES = ALGORITHMS["md5"].virtual_nodes
"""Default number of points of a member of weight 1, with `md5`."""

__all__ = [
    "ALGORITHMS",
    "DEFAULT_BALANCE",
    "DEFAULT_VIRTUAL_NODES",
    "Algorithm",
    "HashRing",
    "Move",
    "Span",
    "Spread",
    "Table",
    "moved",
    "moved_incrementally",
    "owned",
    "owned_incrementally",
    "point_count",
    "points",
    "position",
    "position_hex",
]
