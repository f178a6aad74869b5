"""Consistent hashing: the published vectors, an independent reckoning, and what moves."""

import ctypes
import itertools
import json
import struct
from fractions import Fraction
from hashlib import md5
from math import ceil
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcoord.commands import (
    AnyCommand,
    DeleteRing,
    Envelope,
    JoinRing,
    LeaveRing,
    PutRing,
    bounds,
    encode,
)
from raftcoord.errors import LimitReached, Malformed, RaftcoordError
from raftcoord.hashring import (
    ALGORITHMS,
    HashRing,
    Spread,
    Table,
    moved,
    owned,
    point_count,
    points,
    position,
    position_hex,
)
from raftcoord.machine import Machine
from raftcoord.machine.rings import points as ring_points

# Made with the programs md5sum and xxhsum, and sort, not with raftcoord.
VECTORS = json.loads(Path(__file__).with_name("hashring_vectors.json").read_text())
# Made by libmemcached itself, called through its own functions.
KETAMA = json.loads(Path(__file__).with_name("ketama_vectors.json").read_text())
RINGS = [
    pytest.param(algorithm, ring, id=f"{algorithm} {ring['name']}")
    for algorithm, vectors in VECTORS.items()
    for ring in vectors["rings"]
]

MEMBERS = st.dictionaries(
    st.text(alphabet="aé1日", min_size=1, max_size=3), st.sampled_from((0.01, 0.5, 1.0, 2.3))
)
ZONES = st.dictionaries(st.text(alphabet="aé1日", min_size=1, max_size=3), st.sampled_from("xyz"))


def walked(members: dict[str, float], virtual_nodes: int, key: str) -> list[str]:
    """All members from a key on: every point compared with every other as text, ids as bytes."""
    entries = sorted(
        (md5(f"{member}{number}".encode()).hexdigest(), member.encode())
        for member, weight in members.items()
        for number in range(max(1, int(virtual_nodes * weight + 0.5)))
    )
    at = md5(key.encode()).hexdigest()
    walk = [entry for entry in entries if entry[0] >= at] + entries
    return list(dict.fromkeys(member.decode() for _, member in walk))


def naive(members: dict[str, float], virtual_nodes: int, key: str, count: int) -> list[str]:
    """The first `count` of them."""
    return walked(members, virtual_nodes, key)[:count]


@pytest.mark.parametrize("algorithm", VECTORS)
def test_published_positions(algorithm: str) -> None:
    digits = 2 * ALGORITHMS[algorithm].width
    for key, expected in VECTORS[algorithm]["positions"].items():
        assert position_hex(key, algorithm) == expected
        assert position(key, algorithm) == int(expected, 16)
    for member, expected in VECTORS[algorithm]["points"].items():
        found = points(member, len(expected), algorithm)
        assert [f"{point:0{digits}x}" for point in found] == expected


@pytest.mark.parametrize(("algorithm", "ring"), RINGS)
def test_published_lookups(algorithm: str, ring: dict[str, Any]) -> None:
    built = HashRing(ring["members"], ring["virtual_nodes"], algorithm)
    for key, expected in ring["lookups"].items():
        assert built.lookup(key, 99) == expected
        assert built.owner(key) == expected[0]
        for count in range(len(expected) + 1):
            assert built.lookup(key, count) == expected[:count]


@pytest.mark.parametrize(("algorithm", "ring"), RINGS)
def test_the_machine_gives_the_published_lookups(algorithm: Any, ring: dict[str, Any]) -> None:
    machine = Machine()
    commands: list[AnyCommand] = [PutRing("r", ring["virtual_nodes"], hash=algorithm)]
    commands += [JoinRing("r", name, weight) for name, weight in reversed(ring["members"].items())]
    for index, command in enumerate(commands, 1):
        machine.apply(index, 1, 0, encode(Envelope("n", 1, 0, 0, "", command)))
        machine.rings.lookup("r", ("x",))
    for key, expected in ring["lookups"].items():
        assert list(machine.rings.lookup("r", (key,), 99)[0].members) == expected


@given(MEMBERS, st.integers(1, 40), st.text(max_size=5), st.integers(1, 5))
def test_lookups_are_exact(members: dict[str, float], nodes: int, key: str, count: int) -> None:
    ring = HashRing(members, nodes)
    assert ring.lookup(key, count) == naive(members, nodes, key, count)
    first = naive(members, nodes, key, 1)
    assert ring.owner(key) == (first[0] if first else None)


@given(MEMBERS, st.lists(st.tuples(st.text("aé1日", min_size=1, max_size=3), st.booleans())))
def test_joining_and_leaving_is_as_if_made_anew(
    members: dict[str, float], changes: list[tuple[str, bool]]
) -> None:
    ring = HashRing(members, 20)
    for member, stays in changes:
        ring = ring.joined(member, 1.5) if stays else ring.left(member)
        members = {name: weight for name, weight in members.items() if name != member}
        if stays:
            members[member] = 1.5
        assert ring.members == members
        assert list(ring.circle) == list(HashRing(members, 20).circle)


@given(MEMBERS, ZONES, st.text(max_size=5), st.integers(0, 9))
def test_members_of_different_zones_come_first(
    members: dict[str, float], zones: dict[str, str], key: str, count: int
) -> None:
    order = walked(members, 20, key)
    first = [
        member
        for at, member in enumerate(order)
        if member not in zones or zones[member] not in map(zones.get, order[:at])
    ]
    expected = (first + [member for member in order if member not in first])[:count]
    assert HashRing(members, 20, zones=zones).lookup(key, count) == expected
    ring = HashRing((), 20)
    for member, weight in members.items():
        ring = ring.joined(member, 1.0, "elsewhere").joined(member, weight, zones.get(member))
    assert ring.lookup(key, count) == expected


def libmemcached(members: dict[str, int], key: str) -> str:
    """The server of a key, by the text of update_continuum() and dispatch_host()."""

    def single(value: float) -> float:
        return ctypes.c_float(value).value

    total = sum(members.values())
    continuum = []
    for host, weight in members.items():
        share = single(single(weight) / single(total))
        groups = int(single(single(single(share * 160) / 4) * len(members)) + 1e-10)
        for group in range(groups):
            numbers = struct.unpack("<4I", md5(f"{host}-{group}".encode()).digest())
            continuum += [(number, host) for number in numbers]
    continuum.sort()
    (wanted,) = struct.unpack_from("<I", md5(key.encode()).digest())
    return next((host for number, host in continuum if number >= wanted), continuum[0][1])


@pytest.mark.parametrize("ring", KETAMA["rings"], ids=lambda ring: ring["name"])
def test_ketama_is_that_of_libmemcached(ring: dict[str, Any]) -> None:
    built, ids = HashRing(ring["members"], algorithm="ketama"), list(ring["members"])
    for number, owner in enumerate(ring["owners"]):
        assert built.owner(f"key-{number}") == ids[owner], number
        if number % 20 == 0:
            assert libmemcached(ring["members"], f"key-{number}") == ids[owner]


@given(
    st.dictionaries(st.text(alphabet="abc", min_size=1, max_size=3), st.integers(1, 9)),
    st.lists(st.tuples(st.text(alphabet="abc", min_size=1, max_size=3), st.integers(0, 9))),
)
def test_ketama_rings_change_as_if_made_anew(
    members: dict[str, int], changes: list[tuple[str, int]]
) -> None:
    ring = HashRing(members, algorithm="ketama")
    for member, weight in changes:
        members = {name: kept for name, kept in members.items() if name != member}
        members |= {member: weight} if weight else {}
        ring = ring.joined(member, weight) if weight else ring.left(member)
        assert list(ring.circle) == list(HashRing(members, algorithm="ketama").circle)
    for key in "xyz" if members else ():
        assert ring.owner(key) == libmemcached(members, key)


@pytest.mark.parametrize("algorithm", ["md5", "xxh64", "ketama"])
@settings(max_examples=30)
@given(members=MEMBERS, later=MEMBERS, keys=st.lists(st.text(max_size=5), max_size=20))
def test_ranges_and_moves_are_exact(
    algorithm: str, members: dict[str, float], later: dict[str, float], keys: list[str]
) -> None:
    before, after = HashRing(members, 20, algorithm), HashRing(later, 20, algorithm)
    whole = 1 << 8 * before.algorithm.width
    spans = [(span, member) for member in members for span in owned(before, member)]
    spans.sort()
    assert sum(last - first + 1 for (first, last), _ in spans) == (whole if spans else 0)
    assert all(one.last < other.first for (one, _), (other, _) in itertools.pairwise(spans))
    moves = list(moved(before, after))
    assert all(one.last < other.first for one, other in itertools.pairwise(moves))
    ends = [end for move in moves for end in (move.first, move.last)]
    for place in (*ends, *(position(key, algorithm) for key in keys), 0, whole - 1):
        at = place.to_bytes(before.algorithm.width)
        owners = (before.owner_at(at), after.owner_at(at))
        found = [move[2:] for move in moves if move.first <= place <= move.last]
        assert found == ([owners] if owners[0] != owners[1] else [])
        if owners[0] is not None:
            assert [name for (first, last), name in spans if first <= place <= last] == [owners[0]]


@pytest.mark.parametrize("algorithm", ["md5", "xxh64", "ketama"])
@pytest.mark.parametrize("count", [2, 9, 30, 98])
def test_a_change_of_one_of_n_moves_an_nth_and_nothing_else(algorithm: str, count: int) -> None:
    ring = HashRing({f"m{number}": 1.0 for number in range(count)}, algorithm=algorithm)
    whole = 1 << 8 * ring.algorithm.width
    joined, left = list(moved(ring, ring.joined("new"))), list(moved(ring, ring.left("m1")))
    assert {move.after for move in joined} == {"new"}
    assert {move.before for move in left} == {"m1"}
    for moves, members in ((joined, count + 1), (left, count)):
        share = Fraction(sum(move.last - move.first + 1 for move in moves), whole)
        # With 128 points a member the deviation is about 9 % of its share; four of them.
        assert abs(share * members - 1) < Fraction(36, 100)


@given(
    members=MEMBERS.filter(bool),
    loads=st.dictionaries(st.text(alphabet="aé1日", min_size=1, max_size=3), st.integers(0, 30)),
    keys=st.lists(st.text(max_size=5), max_size=40),
    balance=st.sampled_from((1.0, 1.1, 1.25, 3.0)),
)
def test_loads_are_bounded(
    members: dict[str, float], loads: dict[str, int], keys: list[str], balance: float
) -> None:
    """Each key is at the first member with room, by fractions; as if asked for one by one."""
    ring = HashRing(members, 20)
    spread, held = Spread(ring, loads, balance), {name: loads.get(name, 0) for name in members}
    weights = {name: Fraction(weight) for name, weight in members.items()}
    for key in keys:
        share = Fraction(balance) * (sum(held.values()) + 1) / sum(weights.values())
        # Fractions of floats are a little off where the sum should be whole.
        room = {name: ceil(share * weights[name] - Fraction(1, 10**9)) for name in members}
        expected = next(name for name in walked(members, 20, key) if held[name] < room[name])
        assert Spread(ring, held, balance).place(key) == expected
        assert spread.place(key) == expected
        held[expected] += 1
        assert held[expected] <= room[expected]


def test_the_order_of_joining_does_not_matter() -> None:
    members = {f"m{number}": 1.0 for number in range(9)}
    backwards = dict(reversed(members.items()))
    assert list(HashRing(members).circle) == list(HashRing(backwards).circle)


def test_a_key_at_a_point_belongs_to_it() -> None:
    ring = HashRing({"alpha": 1.0, "beta": 1.0, "gamma": 1.0}, 16)
    for member in ring.members:
        for number in range(16):
            assert ring.owner(f"{member}{number}") == member
            assert ring.lookup(f"{member}{number}", 2)[0] == member


def test_equal_points_belong_to_the_lowest_id() -> None:
    # MD5("a" + "11") is MD5("a1" + "1"): a's point 11 is a1's point 1.
    key = next(
        text
        for text in map(str, range(10_000))
        if naive({"a": 1, "a1": 1}, 20, text, 1) == ["a"]
        and min(point for point in points("a", 20) + points("a1", 20) if point >= position(text))
        == points("a", 20)[11]
    )
    for members in ({"a": 1.0, "a1": 1.0}, {"a1": 1.0, "a": 1.0}):
        assert HashRing(members, 20).owner(key) == "a"


def test_rounding_is_half_up_and_never_nothing() -> None:
    assert point_count(128, 1) == 128
    assert point_count(1, 0.5) == 1
    assert point_count(1, 1.5) == 2
    assert point_count(1, 2.5) == 3
    assert point_count(10, 0.04) == 1
    assert point_count(10, 0.01) == 1
    assert point_count(3, 0.83) == 2


def test_an_empty_ring_has_no_owner() -> None:
    assert HashRing().owner("x") is None
    assert HashRing().lookup("x", 3) == []
    assert len(HashRing()) == 0


def test_a_new_member_takes_its_share_and_moves_nothing_else() -> None:
    members = {f"m{number}": 1.0 for number in range(9)}
    before, after = HashRing(members), HashRing(members).joined("new")
    keys = [f"key-{number}" for number in range(20_000)]
    moved = [key for key in keys if before.owner(key) != after.owner(key)]
    assert {after.owner(key) for key in moved} == {"new"}
    # 1/10 of the keys; with 128 points a member the deviation is about 9 % of it.
    assert 0.07 < len(moved) / len(keys) < 0.13
    assert list(after.left("new").circle) == list(before.circle)


def test_shares_follow_weights() -> None:
    weights: dict[str, Any] = {"one": 1.0, "three": Fraction(3)}  # numpy's are no floats either
    ring = HashRing(weights)
    owners = [ring.owner(str(number)) for number in range(20_000)]
    assert 0.70 < owners.count("three") / len(owners) < 0.80


def test_many_changes_between_lookups_are_caught_up_with() -> None:
    """Few changes are made up for one by one, many by making the points anew: both exact."""
    machine = Machine()
    index = 0

    def do(command: PutRing | JoinRing | LeaveRing) -> None:
        nonlocal index
        index += 1
        machine.apply(index, 1, 0, encode(Envelope("n", 1, 0, 0, "", command)))

    def check() -> None:
        view = machine.rings.get("r")
        members = {member.id: member.weight for member in view.members}
        expected = naive(members, view.virtual_nodes, "key", 3)
        assert list(machine.rings.lookup("r", ("key",), 3)[0].members) == expected

    do(PutRing("r", 8))
    check()
    for number in range(200):
        do(JoinRing("r", f"m{number % 40}", 1 + number % 3))
        if number % 7 == 0:
            do(LeaveRing("r", f"m{number % 5}"))
        if number in (0, 1, 3, 20, 60, 61, 199):
            check()
    do(PutRing("r", 16))
    check()
    assert machine.rings.get("r").version - machine.rings.table.rows["r"].first == 127
    assert len(machine.rings.changes) == 127


def test_members_with_few_points_are_found_however_far_away_they_are() -> None:
    members = {"a": 50.0, "b": 40.0, "c": 0.1, "d": 0.1, "é": 0.1, "f": 0.1}
    ring = HashRing(members, 10)
    for number in range(100):
        for count in (2, 3, 5, 6):
            expected = naive(members, 10, str(number), count)
            assert ring.lookup(str(number), count) == expected


def apply(machine: Machine, *commands: AnyCommand) -> list[Any]:
    return [
        machine.apply(index, 1, 0, encode(Envelope("n", 1, 0, 0, "", command))).reply
        for index, command in enumerate(commands, machine.applied + 1)
    ]


def test_a_ring_has_no_more_points_than_are_made_at_once() -> None:
    machine = Machine()
    joins = [JoinRing("r", f"m{number}", 100.0) for number in range(11)]
    *made, refused = apply(machine, PutRing("r", 128), *joins)
    assert isinstance(refused, LimitReached)
    assert refused.fields["field"] == "points"
    assert refused.fields["limit"] == bounds.RING_POINTS
    assert not any(isinstance(reply, RaftcoordError) for reply in made)
    assert bounds.MEMBERS * 128 <= bounds.RING_POINTS < 11 * 12_800


def test_the_points_kept_for_all_rings_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ring_points, "KEPT_POINTS", 4 * 128)
    machine = Machine()
    apply(machine, *[JoinRing(f"r{number}", "m") for number in range(10)])
    kept = machine.rings._points
    for number in [*range(10), 0, 9, 5, 0]:
        assert list(machine.rings.lookup(f"r{number}", ("key",))[0].members) == ["m"]
        assert kept.size == sum(128 + ring_points.RING_SIZE for _ in kept._kept) <= 4 * 128
    assert list(kept._kept) == ["r9", "r5", "r0"]
    apply(machine, JoinRing("big", "m", 100.0))
    assert list(machine.rings.lookup("big", ("key",))[0].members) == ["m"]
    assert list(kept._kept) == ["big"]  # one ring is kept, whatever its size
    apply(machine, DeleteRing("big"))
    assert (kept.size, kept._kept) == (0, {})


def test_one_lookup_gives_so_many_members_at_most() -> None:
    machine = Machine()
    apply(machine, PutRing("r", 1, 1000), JoinRing("r", "m"))
    assert len(machine.rings.lookup("r", ("key",) * 100)) == 100
    for keys, count, most in ((101, None, 100), (10_000, 11, 9_090)):
        with pytest.raises(Malformed) as refused:
            machine.rings.lookup("r", ("key",) * keys, count)
        assert (refused.value.fields["field"], refused.value.fields["limit"]) == ("keys", most)


@given(
    members=MEMBERS,
    keys=st.lists(st.text(max_size=8), max_size=40),
    algorithm=st.sampled_from(sorted(ALGORITHMS)),
)
def test_a_table_knows_what_its_ring_knows(
    members: dict[str, float], keys: list[str], algorithm: str
) -> None:
    ring = HashRing(members, 16, algorithm)
    table = Table(ring)
    expected = {key: ring.owner(key) for key in keys}
    assert {key: table.owner(key) for key in keys} == expected
    assert table.owners(keys) == expected


@pytest.mark.parametrize("key", [7, b"7", None, "t\udce4glich"])
def test_a_key_that_is_no_text_is_named(key: Any) -> None:
    ring = HashRing(["a", "b"])
    calls: list[Any] = [
        *(
            ring.owner,
            ring.lookup,
            lambda key: ring.lookup(key, 2),
            lambda key: list(ring.met(key)),
        ),
        *(Table(ring).owner, lambda key: Table(ring).owners(iter(["a", key])), position),
    ]
    for call in calls:
        with pytest.raises(Malformed, match=r"^key ") as refused:
            call(key)
        assert refused.value.fields["field"] == "key"


def test_members_are_names_or_names_with_weights() -> None:
    assert HashRing(["ab", ("c", 2.0)]).members == {"ab": 1.0, "c": 2.0}
    for wrong, named in (([7], "member must be a str"), ({"a": "2"}, "the weight of a is '2'")):
        with pytest.raises(Malformed, match=named):
            HashRing(wrong)  # type: ignore[arg-type]
    with pytest.raises(Malformed, match="algorithm is 'sha1'; allowed: md5"):
        HashRing(["a"], algorithm="sha1")
