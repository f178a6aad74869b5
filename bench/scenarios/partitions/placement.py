"""The members' shares of the keys, and what a join moves.

Both are computed from the rings' points. A sample of keys would add more noise than the 2 % that
partitions differ by.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from importlib import import_module
from typing import Final

from bench.scenarios.partitions.cases import EXCESS, MOVED, NEEDLESS, UHASHRING, Sizes, Value
from bench.scenarios.partitions.machine import RING, RingMachine
from raftcoord.commands import JoinRing
from raftcoord.shared.incremental import finish

WIDTH: Final = 16
"""Bytes of a position. All compared rings use MD5."""
POSITIONS: Final = 1 << 8 * WIDTH

Points = list[tuple[int, str]]
"""Sorted positions with their members. A member owns the positions up to each of its points."""


def transfers(before: Points, after: Points) -> Counter[tuple[str, str]]:
    """Return (owner before, owner after) → number of positions, also for those that stay."""

    def owner(points: Points, position: int) -> str:
        return points[bisect_left(points, (position, "")) % len(points)][1]

    ends = sorted({position for position, _ in (*before, *after)})
    found: Counter[tuple[str, str]] = Counter()
    for start, end in zip([ends[-1] - POSITIONS, *ends], ends, strict=False):
        found[owner(before, end), owner(after, end)] += end - start
    return found


def compare(before: Points, after: Points, joined: str) -> dict[str, float]:
    """Return the quantities of a ring and of the join of one member, in percent."""
    shares: Counter[str] = Counter()
    moved = needless = 0
    for (old, new), length in transfers(before, after).items():
        shares[old] += length
        if new != old:
            moved += length
        if new not in (old, joined):
            needless += length
    return {
        EXCESS: 100 * (max(shares.values()) / min(shares.values()) - 1),
        MOVED: 100 * moved / POSITIONS,
        NEEDLESS: 100 * needless / POSITIONS,
    }


def _around_last_join(ring: str, members: list[str]) -> Iterator[Points]:
    """Yield a ring's points before and after the last of the members joins."""
    if ring == UHASHRING:
        for nodes in members[:-1], members:
            yield sorted(import_module("uhashring").HashRing(nodes=nodes).get_points())
        return
    machine = RingMachine(ring, handoff=False)
    for joining in members[:-1], members[-1:]:
        for member in joining:
            machine.execute(JoinRing(RING, member))
        circle = finish(machine.rings.points(RING)).circle
        yield [(int.from_bytes(point[:WIDTH]), point[WIDTH:].decode()) for point in circle]


def placements(rings: Sequence[str], sizes: Sizes) -> Iterator[Value]:
    """Measure each ring with other names in each round, because hashed points depend on them."""
    for number in range(sizes.rounds):
        members = [f"pool{number}-worker-{each}" for each in range(sizes.placed + 1)]
        for ring in rings:
            before, after = _around_last_join(ring, members)
            for quantity, value in compare(before, after, members[-1]).items():
                yield Value(quantity, ring, value)
