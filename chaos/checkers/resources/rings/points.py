"""Independent implementation of the documented ring lookup, sharing no code with the product.

Point i of a member is the MD5 of its id followed by the number i, for i from 0 to max(1,
floor(virtual_nodes × weight + 0.5)) − 1. A key belongs to the member of the first point at or after
its own MD5, wrapping around. Equal points are ordered by member id.

The first n members for a key are the n with the nearest next point. A lookup therefore needs one
point per member, and nothing has to be rebuilt when the ring changes.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from functools import lru_cache
from hashlib import md5
from math import floor

Content = Iterable[tuple[str, float]]
"""Pairs of member and weight."""


@lru_cache(maxsize=4_096)
def _points(member: str, count: int) -> tuple[bytes, ...]:
    start = md5(member.encode(), usedforsecurity=False)
    points = []
    for number in range(count):
        point = start.copy()
        point.update(b"%d" % number)
        points.append(point.digest())
    return tuple(sorted(points))


def owners(content: Content, virtual_nodes: int, key: str, count: int) -> list[str]:
    """Return up to `count` members for a key, in ring order."""
    position = md5(key.encode(), usedforsecurity=False).digest()
    nearest = []
    for member, weight in content:
        points = _points(member, max(1, floor(virtual_nodes * weight + 0.5)))
        at = bisect_left(points, position)
        wraps = at == len(points)
        nearest.append((wraps, points[0 if wraps else at], member.encode()))
    return [member.decode() for _, _, member in sorted(nearest)[:count]]
