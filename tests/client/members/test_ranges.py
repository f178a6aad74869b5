"""Set operations on ranges, compared with the same operations on single positions."""

from __future__ import annotations

from itertools import groupby

from hypothesis import given
from hypothesis import strategies as st

from raftcoord.client.rings.ranges import (
    KetamaRange,
    Range,
    Ranges,
    intersect,
    subtract,
    unite,
    with_hash,
)

Tokens = list[int]
"""The token at each position; 0 if the position is in no range."""
TOKENS = st.lists(st.integers(0, 2), min_size=12, max_size=12)


def ranges_of(tokens: Tokens) -> Ranges:
    runs = [(token, list(run)) for token, run in groupby(range(len(tokens)), tokens.__getitem__)]
    return tuple(Range(run[0], run[-1], token) for token, run in runs if token)


@given(TOKENS, TOKENS, st.booleans())
def test_operations_agree_with_single_positions(mine: Tokens, theirs: Tokens, share: bool) -> None:
    ranges, others = ranges_of(mine), ranges_of(theirs)
    if share:
        own = {each: each for each in ranges}
        others = tuple(own.get(each, each) for each in others)
    pairs = list(zip(mine, theirs, strict=True))
    rest = ranges_of([one if one != other else 0 for one, other in pairs])
    common = ranges_of([one if one == other else 0 for one, other in pairs])
    assert subtract(ranges, others) == rest
    assert intersect(ranges, others) == common
    assert unite(rest, common) == unite(common, rest) == ranges
    singles = [Range(at, at, token) for at, token in enumerate(mine) if token]
    assert unite((), singles) == ranges
    assert subtract(ranges, singles) == ()


def test_a_change_examines_few_ranges_and_keeps_the_others() -> None:
    reads = 0

    class Counted(Range):
        def __getattribute__(self, name: str) -> object:
            nonlocal reads
            reads += 1
            return super().__getattribute__(name)

    before = tuple(Counted(10 * n, 10 * n + 5, None) for n in range(1_000))
    lost = (Range(5_002, 5_003, None),)
    after = subtract(before, lost)
    assert subtract(before, after) == lost
    assert unite(after, lost) == before
    assert reads < 200
    assert len({*map(id, before)} & {*map(id, after)}) == 999


def test_only_ranges_of_another_hash_are_copied() -> None:
    own, other = KetamaRange(0, 1, None), Range(3, 4, None)
    first, second = with_hash([own, other], "ketama")
    assert first is own
    assert (type(second), second) == (KetamaRange, other)
