"""Leadership transfer, full disks and diverged states."""

from collections import deque
from random import Random
from typing import Any

import pytest

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft import proposals
from raftcoord.consensus.raft.core import FOLLOWER, LEADER
from raftcoord.consensus.raft.pending import Outcome
from raftcoord.consensus.rules.membership import Member
from raftcoord.consensus.transport.peers import PeerNode
from raftcoord.errors import StorageFull
from tests.consensus.harness.lockstep import Stopped, World, acknowledged, kinds


def led_by_a(names: str = "ABC", **core: Any) -> World:
    """Return a cluster in which all members know A as the leader."""
    world = World(names, **core)
    world.elect("A")
    world.pump(rounds=2)
    return world


def propose_and_settle(world: World, name: str, payload: str) -> list[Outcome]:
    """Propose a payload and exchange messages until it has an outcome."""
    results = world.propose(name, payload)
    world.exchange(rounds=6)
    return results


# Transfer (dissertation §3.10).


def test_section_3_10_a_transfer_moves_leadership_and_loses_no_write() -> None:
    world = led_by_a()
    moved: list[bool] = []
    before = world.propose("A", "before")
    world["A"].transfer("C", moved.append)
    meanwhile = world.propose("A", "meanwhile") + world.propose("B", "also")
    since = world.now
    results = [before, meanwhile]
    while world["C"].core.role != LEADER or not world["C"].proposals.is_ready():
        world.tick(dt=0.001)
        world.exchange()
        assert world.now - since < 0.05, "at once, without a pre-vote"
    assert moved == [True]
    world.pump(rounds=3)
    assert world.leaders == "C"
    assert acknowledged(before) == ["before"]
    assert all(outcome.kind != "unknown" for outcomes in results for outcome in outcomes)
    assert acknowledged(propose_and_settle(world, "A", "after")) == ["after"]


def test_section_3_10_the_target_catches_up_first_while_writes_wait() -> None:
    world = led_by_a()
    world.cut("A", "C")
    world.propose("A", *map(str, range(20)))
    world.pump("AB", rounds=2)
    world.connect("A", "C")
    moved: list[bool] = []
    world["A"].transfer("C", moved.append)
    end = world["A"].core.last().index
    later = world.propose("A", "later")
    results = deque[str]()
    for _ in range(50):
        results += [type(m).__name__ for m in world.in_flight("A", "C")]
        caught_up = world["A"].core.match_index[PeerNode("C")] == end
        assert caught_up or "TimeoutNow" not in results
        assert world["A"].core.last().index == end, "writes wait"
        world.deliver("A", "C")
        world.deliver("C", "A")
        if world["C"].core.term > 1:
            break
        world.tick("A", "C", dt=0.002)
    assert "TimeoutNow" in results
    world.exchange(rounds=4)
    world.pump(rounds=2)
    assert world.leaders == "C"
    assert moved == [True]
    assert kinds(later) in (["applied"], ["refused"])


def test_section_3_10_a_transfer_that_comes_to_nothing_ends_in_a_second() -> None:
    world = led_by_a()
    world.cut("A", "C")
    world.propose("A", "C lacks this")
    world.pump("AB", rounds=1)
    moved: list[bool] = []
    world["A"].transfer("C", moved.append)
    since = world.now
    later = world.propose("A", "later")
    while not moved:
        assert not later
        world.pump("AB", rounds=1, dt=0.02)
        assert world.now - since <= world.settings.transfer_timeout + 0.1
    assert moved == [False]
    world.pump("AB", rounds=2)
    assert acknowledged(later) == ["later"], "writes go on"
    assert world.leaders == "A"


def test_section_3_10_a_target_that_is_lost_ends_it_at_once() -> None:
    world = led_by_a()
    world.cut("A", "C")
    world.propose("A", "C lacks this")
    world.pump("AB", rounds=1)
    moved: list[bool] = []
    world["A"].transfer("C", moved.append)
    world.kill("C")
    world.tick("A")
    assert moved == [False]
    later = world.propose("A", "later")
    world.exchange("AB")
    assert acknowledged(later) == ["later"]


def test_section_3_10_without_a_name_it_goes_to_who_is_furthest() -> None:
    world = led_by_a()
    world.cut("A", "B")
    world.propose("A", "B lacks this")
    world.pump("AC", rounds=1)
    moved: list[bool] = []
    world["A"].transfer(None, moved.append)
    world.exchange("AC", rounds=5)
    assert moved == [True]
    assert world["C"].core.role == LEADER


@pytest.mark.parametrize("target", ["A", "D", "X"])
def test_section_3_10_only_to_a_voter(target: str) -> None:
    world = led_by_a()
    world.join("D", 7)
    member = Member("D:1", "D:2", incarnation=7, voter=False)
    world["A"].change_configuration(
        world["A"].core.history.current.with_member("D", member), lambda outcome: None
    )
    world.pump(rounds=3)
    moved: list[bool] = []
    world["A"].transfer(target, moved.append)
    assert moved == [False]
    world["B"].transfer("C", moved.append)
    assert moved == [False, False], "and only by the leader"
    results = world.propose("A", "value")
    world.exchange()
    assert acknowledged(results) == ["value"]


def test_section_3_10_one_at_a_time() -> None:
    world = led_by_a()
    world.cut("A", "C")
    world.propose("A", "C lacks this")
    moved: list[bool] = []
    world["A"].transfer("C", lambda done: None)
    world["A"].transfer("B", moved.append)
    assert moved == [False]


def test_section_3_10_only_the_leader_may_say_so() -> None:
    world = led_by_a()
    world.inject("B", "C", msg.TimeoutNow(term=1))
    world.tick("C")
    assert world["C"].core.term == 1
    world.inject("A", "C", msg.TimeoutNow(term=1))
    world.inject("A", "C", msg.Heartbeat(term=1, round=1))  # a later heartbeat has no effect
    world.tick("C")
    assert world["C"].core.term == 2


# A full disk.


def fill(world: World, name: str) -> None:
    """Leave no space for another file on a member's disk."""
    world.disks[name].capacity = world.disks[name].used()


def write_until_full(world: World, name: str, through: str = "A") -> int:
    """Write until the member reports a full disk. Return the number of acknowledged writes."""
    results = []
    for n in range(200):
        if world[name].core.log.full:
            return sum(len(acknowledged(outcomes)) for outcomes in results)
        results.append(world.propose(through, f"{n:03}" + "x" * 1000))
        world.exchange()
    raise AssertionError("the disk never filled up")


def retry_allocations(world: World) -> None:
    """Retry failed allocations, as the driver does periodically."""
    for member in world.members.values():
        member.journal.retry_allocation()


def test_a_burst_that_meets_full_disks_leaves_a_leader_that_answers_reads() -> None:
    """Entries that cannot be written must not block votes and responses."""
    world = led_by_a(segment=1 << 15)
    for name in "ABC":
        fill(world, name)
    results = world.propose("A", *(f"{n:03}" + "x" * 1000 for n in range(200)))
    for _ in range(20):
        world.pump(rounds=1)
        retry_allocations(world)
    assert world.leaders == "A"
    assert {type(outcome.error) for outcome in results if outcome.kind == "refused"} == {
        StorageFull
    }
    assert len(results) == 200
    read = world.read("B")
    world.pump(rounds=2)
    assert read == [world["A"].core.commit]
    world.kill("A")
    world.campaign("B")
    world.pump("BC", rounds=3)
    assert world.leaders == "B"
    for name in "BC":
        world.disks[name].capacity = None
    retry_allocations(world)
    world.pump("BC", rounds=4)
    assert acknowledged(propose_and_settle(world, "B", "value")) == ["value"]


@pytest.mark.parametrize("seed", range(5))
def test_a_leader_whose_tail_finds_no_room_leaves_it_to_others(seed: int) -> None:
    """The leader appends a burst before it learns that the other disks are full, then restarts."""
    world = led_by_a(segment=1 << 15)
    for name in "BC":
        fill(world, name)
    world.propose("A", *(f"{n:03}" + "x" * 1000 for n in range(200)))
    for _ in range(20):
        world.pump(rounds=1)
        retry_allocations(world)
    world.restart("A")
    world.chance = Random(seed).random
    world.campaign("A")
    for _ in range(1_500):
        world.pump(rounds=1, dt=0.01)
        retry_allocations(world)
    assert any(world[name].proposals.is_ready() for name in world.leaders)
    read = world.read("B")
    world.pump(rounds=3)
    assert read != [None]


def test_what_is_due_waits_for_room_and_leaves_nothing_behind() -> None:
    world = led_by_a(segment=1 << 15, advance=lambda term: b"advance")
    for name in "BC":
        fill(world, name)
    for name in "BC":
        write_until_full(world, name)
    world.pump(rounds=5)
    end = world["A"].core.last()
    world.members["A"].machine.next_deadline = lambda: 1
    world.pump(rounds=5)
    assert world["A"].core.last() == end
    world.kill("C")
    world.restart("A")
    world.campaign("A")
    world.pump(rounds=20)
    assert world["A"].proposals.is_ready()


def test_a_leader_whose_disk_is_full_hands_over_to_one_with_room() -> None:
    world = led_by_a(segment=1 << 15)
    fill(world, "A")
    write_until_full(world, "A")
    world.pump(rounds=3, dt=0.02)
    [leader] = world.leaders
    assert leader in "BC"
    results = world.propose(leader, "value")
    world.pump(rounds=2)
    assert acknowledged(results) == ["value"], "of three, one may be full"
    assert not world.holds("A", "value"), "it acknowledges nothing more"
    assert world[leader].replication.peer_full["A"]
    world.disks["A"].capacity = None
    retry_allocations(world)
    world.pump(rounds=4)
    assert world.holds("A", "value")
    assert world.seen("A") == world.seen("B") == world.seen("C")


def test_a_full_leader_refuses_with_the_reason_where_nobody_has_room() -> None:
    world = led_by_a(segment=1 << 15)
    for name in "ABC":
        fill(world, name)
    write_until_full(world, "A")
    world.pump(rounds=3, dt=0.02)
    [leader] = world.leaders
    for through in "ABC":
        results = propose_and_settle(world, through, "value")
        assert kinds(results) == ["refused"]
        assert isinstance(results[0].error, StorageFull)
    read = world.read(leader)
    world.exchange()
    assert read == [world[leader].core.commit], "reads need no room"
    for name in "ABC":
        world.disks[name].capacity = None
    retry_allocations(world)
    world.pump(rounds=4)
    results = propose_and_settle(world, leader, "value")
    world.pump(rounds=1)
    assert acknowledged(results) == ["value"]
    assert world.seen("A") == world.seen("B") == world.seen("C")


def test_a_follower_whose_disk_is_full_acknowledges_nothing_more() -> None:
    world = led_by_a(segment=1 << 15)
    fill(world, "C")
    write_until_full(world, "C")
    end = world["C"].core.last().index
    results = world.propose("A", "value")
    world.pump(rounds=4)
    assert acknowledged(results) == ["value"], "A and B are a majority"
    assert world["C"].core.last().index == end
    assert not world.holds("C", "value")
    assert world["A"].core.match_index[PeerNode("C")] <= end
    assert world.leaders == "A"
    world.isolate("B")
    results = world.propose("A", "with C alone")
    world.pump("AC", rounds=3)
    assert not acknowledged(results)
    world.disks["C"].capacity = None
    retry_allocations(world)
    world.pump("AC", rounds=3)
    assert acknowledged(results) == ["with C alone"]


def test_what_was_acknowledged_before_the_disk_was_full_survives_power_cuts() -> None:
    world = led_by_a(segment=1 << 15)
    for name in "ABC":
        fill(world, name)
    count = write_until_full(world, "B")
    for name in "ABC":
        world.disks[name].capacity = None
        world.restart(name, power=True)
    world.elect("B")
    world.pump(rounds=4)
    assert len(world.seen("C")) >= count > 10


# Diverged states.


@pytest.fixture
def often(monkeypatch: pytest.MonkeyPatch) -> None:
    """Compare digests every ten entries."""
    monkeypatch.setattr(proposals, "CHECKPOINT", 10)


def apply_wrongly(world: World, name: str, *, rounds: int = 4) -> None:
    """Make one member misapply an entry, and write past the next checkpoint."""
    world.members[name].machine.mistaken = b"7"
    world.propose("A", *map(str, range(20)))
    world.pump(rounds=rounds)
    world.pump(rounds=rounds)


@pytest.mark.usefixtures("often")
@pytest.mark.parametrize("name", ["A", "C"])
def test_a_member_whose_state_differs_stops(name: str) -> None:
    world = led_by_a()
    with pytest.raises(Stopped, match=f"{name} stops: its state differs"):
        apply_wrongly(world, name)
    world.kill(name)
    if name == "A":
        world.elect("B")
    [leader] = world.leaders
    results = world.propose(leader, "value")
    world.pump(rounds=2)
    assert acknowledged(results) == ["value"], "the majority goes on"
    world.start(name)  # replays its log, correctly this time
    world.pump(rounds=4)
    assert world.seen(name) == world.seen(leader)


@pytest.mark.usefixtures("often")
def test_a_member_whose_state_differs_is_told_by_the_leader_only() -> None:
    world = led_by_a()
    world.inject("B", "C", msg.Diverged(term=1, index=10))
    world.inject("A", "C", msg.Diverged(term=0, index=10))
    assert world["C"].core.role == FOLLOWER
    with pytest.raises(Stopped):
        world.inject("A", "C", msg.Diverged(term=1, index=10))


@pytest.mark.usefixtures("often")
def test_equal_states_stop_nobody() -> None:
    world = led_by_a()
    for round_ in range(5):
        world.propose("A", *(f"{round_}-{n}" for n in range(20)))
        world.pump(rounds=2)
    world["A"].snapshotter.take_snapshot()
    world.restart("C")
    world.propose("A", *map(str, range(20)))
    world.pump(rounds=4)
    assert {world[name].replication.digests.last for name in "ABC"} == {
        world["A"].replication.digests.last
    }
    assert world["A"].replication.digests.last[0] > 100


@pytest.mark.usefixtures("often")
@pytest.mark.parametrize("name", ["A", "C"])
def test_below_level_2_no_states_are_compared(name: str) -> None:
    """An older build may store error messages with different wording."""
    world = led_by_a()
    for member in world.members.values():
        member.machine.level = 1
    apply_wrongly(world, name)
    assert {world[member].replication.digests.last for member in "ABC"} == {None}
    world["A"].replication._compare_digests("B", 20, 1)  # an older build sends its own
    world["A"].replication._compare_digests("C", 20, 2)
    for member in world.members.values():
        member.machine.level = 2
    with pytest.raises(Stopped, match=f"{name} stops: its state differs"):
        apply_wrongly(world, name)
