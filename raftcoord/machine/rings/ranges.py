"""Lists of ranges, built in steps: a plan for the largest ring has up to 262,144 of them."""

from collections import Counter
from collections.abc import Iterable
from typing import Any, NamedTuple

from raftcoord.hashring import Move
from raftcoord.shared.incremental import Incremental

Range = tuple[Any, ...]
"""First position, last position, and any fields that describe the owner."""


class Ranges(NamedTuple):
    """Ranges in ascending order, and the number of positions in all of them."""

    ranges: list[Range]
    length: int


class Shares(NamedTuple):
    """The number of positions that each member owns, and the owners of evenly spaced samples."""

    lengths: Counter[str]
    samples: list[str]


def merged(pieces: Iterable[Range | None]) -> Incremental[Ranges]:
    """Collect ranges, merging adjacent ones that have the same owners. None ends a step."""
    found: list[Range] = []
    length = 0
    for piece in pieces:
        if piece is None:
            yield
            continue
        first, last, *owners = piece
        length += last - first + 1
        if found and found[-1][1:] == (first - 1, *owners):
            first = found.pop()[0]
        found.append((first, last, *owners))
    return Ranges(found, length)


def shares(moves: Iterable[Move | None], size: int, samples: int) -> Incremental[Shares]:
    """Sum up the moves from an empty ring of `size` positions. None ends a step."""
    found = Shares(Counter(), [])
    for move in moves:
        if move is None:
            yield
            continue
        first, last, _, owner = move
        assert owner is not None, "every range has an owner"
        found.lengths[owner] += last - first + 1
        # The ranges cover the whole ring, so every sample up to `last` now has an owner.
        found.samples.extend([owner] * (last * samples // size + 1 - len(found.samples)))
    return found
