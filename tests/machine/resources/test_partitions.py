"""Rings with partitions, from feature level 8 on: even counts, few moves, and one owner."""

from collections import Counter
from fractions import Fraction
from hashlib import md5
from random import Random

import pytest

from raftcoord import commands as c
from raftcoord.errors import LimitReached, Malformed, RingInUse
from raftcoord.hashring.partitions import partition_of, point_of
from raftcoord.machine.execution import CHANGES_PER_ENTRY
from raftcoord.machine.rings.layouts import DEALT_PER_CHANGE
from raftcoord.machine.successor import Successor
from raftcoord.shared.incremental import finish
from tests.machine.helpers import Driver, check_indexes, copy_of
from tests.machine.resources.helpers import HOUR, MIB, Cluster

TENANTS = tuple(f"tenant-{number}" for number in range(40))
each_kind = pytest.mark.parametrize("partitions", [40, TENANTS], ids=["numbered", "named"])


class Ring(Cluster):
    """A cluster with the ring `r`."""

    def __init__(self, partitions, *, handoff=False, members=0):
        super().__init__()
        self.do(c.RaiseLevel(c.LEVELS.highest))
        self.handoff = handoff
        self.sessions = {}
        assert self.configure(partitions).changed
        for number in range(members):
            self.join(f"worker-{number}")

    def configure(self, partitions):
        return self.call(c.PutRing("r", handoff=self.handoff, partitions=partitions))

    def join(self, member, ttl=HOUR, **fields):
        if member not in self.sessions:
            self.sessions[member] = self.call(c.OpenSession(ttl)).id
        reply = self.call(c.JoinRing("r", member, session=self.sessions[member], **fields))
        assert isinstance(reply, c.RingChanged), reply

    def leave(self, member):
        self.call(c.CloseSession(self.sessions.pop(member)))

    def acknowledge(self, member):
        self.call(c.AcknowledgeRing("r", member, self.view().version, self.sessions[member]))

    def view(self, version=None):
        assert not self.machine.alarms
        return self.machine.rings.get("r", version)

    def owners(self):
        return {each: member for member, own in self.view().dealt.items() for each in own}


def moved(before, after):
    """Return (former owner, new owner) for each partition that stays and changes its owner."""
    return [
        (before[each], after[each])
        for each in before.keys() & after.keys()
        if before[each] != after[each]
    ]


def check_even(view):
    """Check Webster's condition: no member has a stronger claim than another has to its last."""
    active = {each.id: Fraction(each.weight) for each in view.members if each.state == "active"}
    counts = {member: len(own) for member, own in view.dealt.items()}
    assert not any(count for member, count in counts.items() if member not in active)
    if active:
        ids = range(view.partitions) if isinstance(view.partitions, int) else view.partitions
        assert sorted(each for own in view.dealt.values() for each in own) == list(ids)
        last = max((2 * counts[member] - 1) / weight for member, weight in active.items())
        assert last <= min((2 * counts[member] + 1) / weight for member, weight in active.items())


@pytest.mark.parametrize("seed", range(4))
@each_kind
def test_changes_keep_counts_even_and_move_only_the_changed_member(partitions, seed):
    random = Random(seed)
    ring = Ring(partitions, handoff=seed % 2 == 1)
    views = {}
    for _ in range(100):
        before, member = ring.owners(), f"worker-{random.randrange(12)}"
        if isinstance(partitions, tuple) and random.random() < 0.15:
            member = None
            ring.configure(tuple(random.sample(TENANTS, random.randint(1, 40))))
        elif member in ring.sessions and random.random() < 0.4:
            ring.leave(member)
        else:
            state = random.choice(["active"] * 4 + ["draining"])
            ring.join(member, weight=random.choice([1, 1, 1, 2, 0.25]), state=state)
        view = ring.view()
        views[view.version] = view
        check_even(view)
        moves = moved(before, ring.owners())
        givers = {former for former, _ in moves}
        takers = {owner for _, owner in moves}
        assert not givers & takers
        assert member is None or givers <= {member} or takers <= {member}
    check_indexes(ring.machine)
    copy = copy_of(ring.machine)
    assert {version: copy.rings.get("r", version) for version in views} == views


@pytest.mark.parametrize("partitions", [1_024, TENANTS], ids=["numbered", "named"])
def test_restarted_member_gets_its_partitions_back(partitions):
    ring = Ring(partitions, members=7)
    for member in list(ring.sessions):
        had = set(ring.view().dealt[member])
        ring.join(member, state="draining")
        ring.leave(member)
        ring.join(member)
        assert len(had - set(ring.view().dealt[member])) <= 1


@pytest.mark.parametrize("count", [1, 3, 1_000, 4_096])
def test_lookups_find_the_owner_of_the_key_s_partition(count):
    ring = Ring(count, members=5)
    owners, keys = ring.owners(), tuple(f"user:{number}" for number in range(200))
    for key, found in zip(keys, ring.machine.rings.lookup("r", keys), strict=True):
        partition = int.from_bytes(md5(key.encode()).digest()) * count >> 128
        assert partition_of(key, count) == partition
        assert found.members == (owners[partition],)
    for partition in range(count):
        last = int.from_bytes(point_of(partition, count))
        assert (last * count >> 128, (last + 1) * count >> 128) == (partition, partition + 1)


def test_name_belongs_to_its_own_partition():
    ring = Ring(TENANTS, members=3)
    found = ring.machine.rings.lookup("r", TENANTS)
    assert {name: one.members[0] for name, one in zip(TENANTS, found, strict=True)} == ring.owners()


def test_same_names_in_another_order_change_nothing():
    ring = Ring(TENANTS, handoff=True, members=3)
    before = ring.view()
    assert not ring.configure(TENANTS[::-1]).changed
    assert ring.view() == before


def test_added_names_move_no_other_partition():
    ring = Ring(TENANTS[:30], members=4)
    before = ring.owners()
    ring.configure(TENANTS)
    assert before.items() <= ring.owners().items()


def test_name_that_returns_waits_for_the_member_that_had_it():
    ring = Ring(("a", "b"), handoff=True, members=1)
    (first,) = ring.machine.rings.lookup("r", ("a",))
    ring.configure(("b",))
    ring.join("worker-1")
    ring.configure(("a", "b"))
    assert ring.owners() == {"a": "worker-1", "b": "worker-0"}
    assert ring.machine.rings.settled("r", "a") is None
    ring.acknowledge("worker-0")
    (second,) = ring.machine.rings.lookup("r", ("a",))
    assert (second.members, second.moving) == (("worker-1",), False)
    assert second.token > first.token


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"partitions": 0}, "0 partitions"),
        ({"partitions": 4_097}, "4097 partitions"),
        ({"partitions": 1_025, "handoff": True}, "1024 with handoff"),
        ({"partitions": ("a", "b", "a")}, "'a' twice"),
        ({"partitions": 8, "virtual_nodes": 128}, "no virtual_nodes"),
        ({"partitions": 8, "replicas": 2}, "no replicas"),
        ({"partitions": 8, "hash": "xxh64"}, "no hash"),
    ],
)
def test_invalid_partitions_change_nothing(settings, message):
    ring = Ring(TENANTS)
    before = ring.view()
    error = ring.call(c.PutRing("r", **settings))
    assert isinstance(error, Malformed)
    assert message in error.detail
    assert ring.view() == before


@pytest.mark.parametrize(
    ("before", "after"), [(8, 9), (8, TENANTS), (TENANTS, 40), (8, None), (None, 8)]
)
def test_number_and_kind_change_only_without_members(before, after):
    ring = Ring(before, members=2)
    earlier = ring.view()
    assert isinstance(ring.configure(after), RingInUse)
    ring.leave("worker-0")
    ring.leave("worker-1")
    assert ring.configure(after).changed
    ring.join("other")
    assert ring.view(earlier.version) == earlier
    plan = ring.machine.rings.plan("r", earlier.version)
    assert finish(plan.ranges).length == 1 << 128


@pytest.mark.parametrize(("partitions", "level"), [(None, 2), (8, 8), ((), 9), (TENANTS, 8)])
def test_only_partitions_need_level_8(partitions, level):
    command = c.PutRing("r", handoff=True, partitions=partitions)
    assert c.LEVELS.since(command, c.LEVELS.version(command, 7)) == level


@each_kind
def test_restore_deals_to_the_members_without_a_session(partitions):
    ring = Ring(partitions, members=2)
    for member in "static-a", "x-static":
        ring.call(c.JoinRing("r", member))
    before = ring.owners()
    successor, new = Successor(), Driver()
    successor.restore(ring.machine.pack())
    new.machine.restore(successor.found_after(("former",)).chunks)
    check_indexes(new.machine)
    view = new.machine.rings.get("r")
    assert {member: len(own) for member, own in view.dealt.items()} == {
        "static-a": 20,
        "x-static": 20,
    }
    assert all(each in view.dealt[owner] for each, owner in before.items() if "static" in owner)


@each_kind
def test_history_is_bounded_and_deletion_frees_all(partitions):
    ring = Ring(partitions, members=1)
    for number in range(c.RingBounds.RING_VERSIONS + 10):
        ring.join("other", weight=1 + number % 2)
    assert len(ring.machine.rings.layouts.changes) == c.RingBounds.RING_VERSIONS - 1
    ring.call(c.DeleteRing("r"))
    assert ring.machine._store.accounts["rings"].bytes == 0


def test_history_does_not_copy_unchanged_names():
    names = tuple(f"tenant-{number}" for number in range(1_020))
    ring = Ring(names[:1_000], members=1)
    account = ring.machine._store.accounts["rings"]
    before = account.bytes
    for count in range(1_001, 1_021):
        ring.configure(names[:count])
    assert account.bytes - before < before


def test_names_count_against_the_budget():
    ring = Ring(TENANTS, members=2)
    ring.call(c.SetBudget({"memory": MIB}))
    before = ring.view()
    error = ring.configure(tuple(f"{number:0250}" for number in range(4_000)))
    assert isinstance(error, LimitReached)
    assert ring.view() == before
    assert ring.machine.rings.settled("r", TENANTS[0]) == ring.owners()[TENANTS[0]]
    check_indexes(ring.machine)


def test_mass_expiry_is_spread_over_entries():
    ring = Ring(4_096)
    for number in range(20):
        ring.join(f"worker-{number}", ttl=2_000)
    ring.time += 60_000
    left = Counter()
    while members := len(ring.view().members):
        ring.tick()
        left[members - len(ring.view().members)] += 1
        assert left.total() < 10
    assert max(left) <= CHANGES_PER_ENTRY * DEALT_PER_CHANGE // 4_096


def test_session_has_few_members_in_rings_with_partitions():
    ring = Ring(8)
    session = ring.call(c.OpenSession(HOUR)).id
    for number in range(c.RingBounds.HANDOFF_MEMBERS):
        assert ring.call(c.JoinRing("r", str(number), session=session)).changed
    assert isinstance(ring.call(c.JoinRing("r", "more", session=session)), LimitReached)
    assert ring.call(c.JoinRing("r", "0", weight=2, session=session)).changed
