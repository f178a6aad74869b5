"""The choice of each partition's owner.

The counts follow the weights by Webster's method: a member with n partitions and the weight w pays
(2n + 1) / w for its next one, and each partition goes to the member that pays least. That price
does not depend on the other members. So a change of one member moves partitions only to it or from
it, and members of equal weight differ by at most one partition.

Source: Balinski and Young, Fair Representation (1982), on divisor methods.
"""

from collections.abc import Mapping
from functools import lru_cache
from heapq import heapify, heapreplace
from typing import Final
from zlib import crc32

from raftcoord.hashring import position
from raftcoord.shared.incremental import Incremental

NO_MARK: Final = 0
MOVES_PER_YIELD: Final = 512


def mark_of(member: str) -> int:
    """Return 4 bytes that stand for a departed member. A collision only costs it its partitions."""
    return crc32(member.encode()) or 1


@lru_cache(maxsize=16)
def _scattered(count: int) -> tuple[int, ...]:
    """Return the indexes of the partitions in a fixed, random-looking order.

    Neighbours, such as the names with one prefix, often have a similar load.
    """
    return tuple(sorted(range(count), key=lambda index: position(str(index))))


def deal(
    owners: list[str | None], marks: list[int], weights: Mapping[str, float], changed: str | None
) -> Incremental[None]:
    """Even out the partitions in place, with the fewest moves.

    Args:
        owners: for each partition, its owner; None if it has none.
        marks: for each partition, that of the member whose departure has moved it, or `NO_MARK`.
        weights: active member → its weight.
        changed: the member that has joined or changed. It first takes back its former partitions.
    """
    own_mark = None if changed is None else mark_of(changed)
    held: dict[str, list[int]] = {member: [] for member in weights}
    free: list[int] = []
    # A member gives away the last partitions of its list first, so borrowed ones come last.
    for index in sorted(_scattered(len(owners)), key=lambda index: marks[index] == own_mark):
        owner = owners[index]
        if owner in held:
            held[owner].append(index)
            continue
        if owner is not None:
            owners[index] = None
            marks[index] = mark_of(owner)
        free.append(index)
    if not held:
        return
    yield

    def as_taker(member: str) -> tuple[float, str]:
        return (2 * len(held[member]) + 1) / weights[member], member

    def as_giver(member: str) -> tuple[float, bool, str]:
        own = held[member]
        has_borrowed = bool(own) and marks[own[-1]] == own_mark
        return -(2 * len(own) - 1) / weights[member], not has_borrowed, member

    # The takers' prices rise and the givers' fall, so no member both gives and takes. Its entry in
    # the other heap may therefore go stale.
    takers = list(map(as_taker, held))
    givers = list(map(as_giver, held))
    heapify(takers)
    heapify(givers)
    moves = 0
    while free or takers[0][0] < -givers[0][0]:
        if free:
            index = free.pop()
        else:
            giver = givers[0][-1]
            index = held[giver].pop()
            marks[index] = NO_MARK
            heapreplace(givers, as_giver(giver))
        taker = takers[0][-1]
        owners[index] = taker
        held[taker].append(index)
        heapreplace(takers, as_taker(taker))
        moves += 1
        if moves % MOVES_PER_YIELD == 0:
            yield
