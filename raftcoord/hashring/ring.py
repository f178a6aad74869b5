"""The hash ring and its lookups.

With zones, a lookup for n members returns the first member in each of n zones. If there are fewer
zones, the skipped members follow in clockwise order. A member without a zone counts as its own
zone.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice
from math import ceil, fsum, inf
from numbers import Real
from typing import Any, TypeVar

from raftcoord.errors import Malformed
from raftcoord.hashring.algorithms import UNENCODABLE, algorithm_of
from raftcoord.hashring.circle import PER_YIELD, Circle, sorted_chunks, sorted_incrementally
from raftcoord.shared.arguments import name, shown
from raftcoord.shared.incremental import Incremental, finish

DEFAULT_BALANCE = 1.25
"""Default `balance` of `Spread`."""
_ROUNDING = 1e-9
"""Tolerance for floating-point error when a capacity is rounded up."""


_T = TypeVar("_T")
_SCAN_POINTS = 8
"""Points to scan per requested member before `HashRing.met` searches member by member."""


class HashRing:
    """Immutable hash ring. `joined` and `left` return new rings that share unchanged points.

    Args:
        members: id → weight, or ids with weight 1.
        virtual_nodes: points per member of weight 1; the default depends on the algorithm.
        algorithm: `md5`, `xxh64` or `ketama`.
        zones: id → zone, for members that have one.

    Raises:
        Malformed: an id is not a `str`, a weight is not a number, or the algorithm is unknown.

    Attributes:
        circle: the points, each with its member's id appended so that equal points sort by id.
    """

    __slots__ = (
        "_own",
        "_weights",
        "_zone_count",
        "_zones",
        "algorithm",
        "circle",
        "virtual_nodes",
    )

    def __init__(
        self,
        members: Mapping[str, float] | Iterable[str | tuple[str, float]] = (),
        virtual_nodes: int | None = None,
        algorithm: str = "md5",
        zones: Mapping[str, str] | None = None,
    ) -> None:
        self.algorithm = algorithm_of(algorithm)
        self.virtual_nodes = virtual_nodes or self.algorithm.virtual_nodes
        self._weights = _weights(members)
        self._zones = {name: z for name, z in (zones or {}).items() if name in self._weights}
        self._zone_count = count_zones(self._weights, self._zones)
        counts = self.algorithm.counts(self._weights, self.virtual_nodes)
        self._own: dict[str, tuple[bytes, ...]] = {}
        self.circle = Circle()
        self._own, self.circle = finish(self._with_counts(counts))

    @property
    def members(self) -> dict[str, float]:
        """Member id → weight."""
        return dict(self._weights)

    @property
    def size(self) -> int:
        """Number of points."""
        return self.circle.size

    def __len__(self) -> int:
        return len(self._weights)

    def joined(self, member: str, weight: float = 1.0, zone: str | None = None) -> "HashRing":
        """Return a ring with the member added or updated."""
        zones = _without(self._zones, member)
        if zone is not None:
            zones[member] = zone
        return self.changed({**self._weights, **_weights({member: weight})}, zones)

    def left(self, member: str) -> "HashRing":
        """Return a ring without the member."""
        return self.changed(_without(self._weights, member), _without(self._zones, member))

    def changed(self, members: Mapping[str, float], zones: Mapping[str, str]) -> "HashRing":
        """Return a ring with the same settings and these members, reusing unchanged points."""
        return finish(self.changed_incrementally(members, zones))

    def changed_incrementally(
        self, members: Mapping[str, float], zones: Mapping[str, str]
    ) -> Incremental["HashRing"]:
        """Do the same as `changed`, in steps. The arguments must not change meanwhile."""
        result = HashRing((), self.virtual_nodes, self.algorithm.id)
        result._weights, result._zones = dict(members), dict(zones)
        result._zone_count = count_zones(result._weights, result._zones)
        result._own, result.circle = yield from self._with_counts(self._counts(members))
        return result

    def _with_counts(
        self, counts: Mapping[str, int]
    ) -> Incremental[tuple[dict[str, tuple[bytes, ...]], Circle]]:
        """Return each member's points and the circle, with new point counts for some members."""
        own = self._own.copy()
        gone: list[bytes] = []
        come: list[bytes] = []
        for member, count in counts.items():
            there = own.get(member, ())
            if count == len(there):
                continue
            if count == 0:
                gone += own.pop(member)
                continue
            new = yield from self._make_points(member, len(there), count)
            old = yield from self._make_points(member, count, len(there))
            if not there:
                own[member] = new
            elif max(count, len(there)) <= PER_YIELD:
                own[member] = _replaced(there, old, new)
            else:
                own[member] = yield from self._make_points(member, 0, count)
            come += new
            gone += old
        if len(gone) + len(come) <= PER_YIELD:
            return own, (yield from self.circle.changed(gone, come))
        del gone, come  # or the garbage collector would scan them meanwhile
        size = sum(map(len, own.values()))
        return own, Circle((yield from sorted_chunks(chain.from_iterable(own.values()), size)))

    def _counts(self, members: Mapping[str, float]) -> dict[str, int]:
        """Return the new point counts of the members that the change may affect."""
        before, now = self._weights, members
        left = [member for member in before if member not in members]
        if not self.algorithm.relative:
            now = {name: weight for name, weight in now.items() if before.get(name) != weight}
        return dict.fromkeys(left, 0) | self.algorithm.counts(now, self.virtual_nodes)

    def lookup(self, key: str, count: int = 1) -> list[str]:
        """Return up to `count` distinct members for a key, preferring different zones."""
        if not self.circle.size or count < 1:
            return []
        if count == 1:
            return [self._name(self.circle.first(self._position(key)))]
        wanted = min(count, len(self._weights))
        walk = _Walk(self._zones, self._zone_count, wanted)
        for member in self.met(key, wanted * _SCAN_POINTS):
            if walk.meet(member):
                break
        return walk.found()

    def met(self, key: str, patience: int = _SCAN_POINTS) -> Iterator[str]:
        """Yield all members that have points, clockwise from a key. Members may repeat.

        Args:
            patience: points to scan before searching member by member, since the remaining members
                may have few points.
        """
        width, position = self.algorithm.width, self._position(key)
        for point in islice(self.circle.turn(position), patience):
            yield point[width:].decode()
        yield from self._from(position)

    def owner(self, key: str) -> str | None:
        """Return the owner of a key, or None if the ring has no points."""
        return self.owner_at(self._position(key))

    def _position(self, key: str) -> bytes:
        try:
            return self.algorithm.locate(key.encode())
        except UNENCODABLE:
            name("key", key)  # raises an error that names the argument
            raise

    def owner_at(self, position: bytes) -> str | None:
        """Return the owner of a position, wrapping around after the last point."""
        return self._name(self.circle.first(position)) if self.circle.size else None

    def points_of(self, member: str) -> list[bytes]:
        """Return a member's sorted entries in `circle`."""
        return list(self._own.get(member, ()))

    def differences(self, other: "HashRing") -> Incremental[list[bytes]]:
        """Return the entries that are in the `circle` of only one of the two rings."""
        found: list[bytes] = []
        for member in {**self._own, **other._own}:
            mine, theirs = self._own.get(member, ()), other._own.get(member, ())
            if mine is not theirs:  # `changed` shares the tuples of the other members
                yield from _add_differences(found, mine, theirs)
        return found

    def _name(self, point: bytes) -> str:
        return point[self.algorithm.width :].decode()

    def _make_points(self, member: str, first: int, end: int) -> Incremental[tuple[bytes, ...]]:
        """Return a member's sorted entries for the points numbered `first` to `end` - 1."""
        name = member.encode()
        made: list[bytes] = []
        for start in range(first, end, PER_YIELD):
            points = self.algorithm.points(name, start, min(start + PER_YIELD, end))
            made += [point + name for point in points]
            yield
        return (yield from sorted_incrementally(made, len(made)))

    def _from(self, position: bytes) -> list[str]:
        """Return all members that have points, clockwise from a position."""
        nexts = []
        for member, own in self._own.items():
            at = bisect_left(own, position)
            wraps = at == len(own)
            nexts.append((wraps, own[0 if wraps else at], member))
        return [member for _, _, member in sorted(nexts)]


def _weights(
    members: Mapping[str, float] | Iterable[str | tuple[str, float]],
) -> dict[str, float]:
    """Return id → weight. Raises Malformed."""
    if isinstance(members, Mapping):
        weights = dict(members)
    else:
        given = (members,) if isinstance(members, str) else members
        weights = dict((each, 1.0) if isinstance(each, str) else _pair(each) for each in given)
    for member, weight in weights.items():
        name("member", member)
        is_number = isinstance(weight, Real)
        if not is_number or not 0 <= weight < inf:
            text = f"the weight of {member} is {shown(weight)}; allowed: a number from 0"
            raise Malformed(text, field="weight", allowed="a number from 0")
    return weights


def _pair(member: Any) -> tuple[str, float]:
    """Return a member and its weight. Anything but a pair is a member of weight 1."""
    return (member[0], member[1]) if isinstance(member, tuple | list) else (member, 1.0)


def _without(rows: Mapping[str, _T], member: str) -> dict[str, _T]:
    return {name: row for name, row in rows.items() if name != member}


def _replaced(
    points: tuple[bytes, ...], gone: tuple[bytes, ...], come: tuple[bytes, ...]
) -> tuple[bytes, ...]:
    """Return the sorted points with `come` added and one copy of each in `gone` removed."""
    left = sorted(points + come)
    for point in gone:
        del left[bisect_left(left, point)]
    return tuple(left)


def _add_differences(
    found: list[bytes], mine: tuple[bytes, ...], theirs: tuple[bytes, ...]
) -> Incremental[None]:
    """Add the points that are in only one of two sorted tuples to `found`."""
    at = there = 0
    for cut in max(mine, theirs, key=len)[PER_YIELD::PER_YIELD]:
        end, their_end = bisect_left(mine, cut), bisect_left(theirs, cut)
        found += set(mine[at:end]) ^ set(theirs[there:their_end])
        at, there = end, their_end
        yield
    found += set(mine[at:]) ^ set(theirs[there:])
    yield


def count_zones(weights: dict[str, float], zones: dict[str, str]) -> int:
    """Return the number of zones. A member without a zone counts as one."""
    return len(weights) - len(zones) + len(set(zones.values()))


class _Walk:
    """Selection of `wanted` members during a walk around the ring, preferring different zones.

    Args:
        zones: member → zone, for members that have one.
        zone_count: number of zones in the ring.
    """

    __slots__ = ("_chosen", "_different", "_passed", "_taken", "_wanted", "_zones")

    def __init__(self, zones: Mapping[str, str], zone_count: int, wanted: int) -> None:
        self._zones = zones
        self._wanted = wanted
        self._different = min(zone_count, wanted)
        self._chosen: dict[str, None] = {}
        self._passed: dict[str, None] = {}
        self._taken: set[str] = set()

    def meet(self, member: str) -> bool:
        """Consider the next member, which may be a repeat. Return whether the result is final."""
        if member in self._chosen or member in self._passed:
            return False
        zone = self._zones.get(member)
        if zone in self._taken:
            self._passed[member] = None
        else:
            self._chosen[member] = None
            if zone is not None:
                self._taken.add(zone)
        return (
            len(self._chosen) == self._different
            and len(self._chosen) + len(self._passed) >= self._wanted
        )

    def found(self) -> list[str]:
        """Return the chosen members, filled up with skipped ones."""
        return [*self._chosen, *self._passed][: self._wanted]


class Spread:
    """Consistent hashing with bounded loads: no member gets much more than its share.

    A key goes to the first member clockwise that has spare capacity. With m keys placed, including
    this one, a member's capacity is balance × m × its share of the total weight, rounded up. Only
    keys of full members move on. The same loads give the same result on every node and client.

    Source: Mirrokni, Thorup, Zadimoghaddam, Consistent Hashing with Bounded Loads (2016) §2,
    extended with weights; `balance` is its c = 1 + ε.

    Args:
        ring: the members and their weights.
        loads: member → current load, 0 by default. Unknown members are ignored.
        balance: at least 1. Values near 1 spread the load more evenly but move more keys.
    """

    def __init__(
        self, ring: HashRing, loads: Mapping[str, int], balance: float = DEFAULT_BALANCE
    ) -> None:
        self._ring = ring
        self._weights = ring.members
        self._loads = {member: loads.get(member, 0) for member in self._weights}
        self._placed = sum(self._loads.values())
        self._part = balance / fsum(self._weights.values()) if self._weights else 0.0

    def place(self, key: str) -> str | None:
        """Return the member for a key and increment its load; None if the ring is empty."""
        self._placed += 1
        chosen = next((m for m in self._ring.met(key) if self._has_capacity(m)), None)
        if chosen is None:  # Only ketama members too light to have a point have capacity.
            chosen = self._ring.owner(key)
        if chosen is not None:
            self._loads[chosen] += 1
        return chosen

    def _has_capacity(self, member: str) -> bool:
        capacity = ceil(self._part * self._placed * self._weights[member] - _ROUNDING)
        return self._loads[member] < capacity
