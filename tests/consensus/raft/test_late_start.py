"""A member that starts with a founder's empty journal after its cluster has run."""

import pytest

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import CANDIDATE, FOLLOWER
from raftcoord.consensus.transport.peers import peer_node
from tests.consensus.harness.lockstep import World, acknowledged


def new_world(names: str = "ABC") -> World:
    return World(names, founding_number=lambda machine, payload: 7)


def commit(world: World, leader: str, payload: str, among: str) -> None:
    """Commit a command, after which the members present a founding number."""
    results = world.propose(leader, payload)
    world.pump(among, rounds=3)
    assert acknowledged(results) == [payload]
    for name in among:
        world[name].identity.founding = 9


def empty_again(world: World, name: str) -> None:
    world.kill(name)
    world.create(name)
    world.start(name)


def emptied_b() -> World:
    """Return a cluster in which only A, which is down, has "second". B has lost its data."""
    world = new_world()
    world.elect("A")
    commit(world, "A", "first", "ABC")
    world.isolate("C")
    commit(world, "A", "second", "AB")
    world.kill("A")
    empty_again(world, "B")
    world.connect("B", "C")
    return world


def assert_no_leader(world: World, names: str) -> None:
    for name in names * 2:
        world.campaign(name)
        world.exchange(names, rounds=6)
        assert world.leaders == ""


def test_an_emptied_member_votes_only_after_it_has_caught_up() -> None:
    world = emptied_b()
    assert_no_leader(world, "BC")
    world.start("A")
    world.heal("A")
    world.elect("A")
    world.pump()
    assert world.seen("B") == world.seen("C") == ["first", "second"]
    world.kill("A")
    world.restart("B", power=True)
    world.elect("C", "BC")
    commit(world, "C", "third", "BC")


def test_the_abstention_and_its_cause_survive_a_power_cut_during_the_catch_up() -> None:
    world = emptied_b()
    world.exchange("BC")
    world.start("A")
    world.heal("A")
    world.exchange()
    first = [(1, command) for command, index, _ in world["C"].core.entries if index > 1]
    append = msg.Append(term=1, round=1, commit=9, prev_index=1, prev_term=0, entries=first)
    world.inject("A", "B", append)
    assert world["B"].core.last() == world["C"].core.last()
    world.kill("A")
    journal = world.restart("B", power=True).journal
    assert (journal.abstains, journal.began_late) == (True, True)
    assert_no_leader(world, "BC")


def test_an_emptied_member_does_not_help_a_deposed_leader() -> None:
    """B has forgotten its vote for C, and A has not noticed that election."""
    world = new_world()
    world.elect("A")
    commit(world, "A", "first", "ABC")
    world.isolate("A")
    world.elect("C", "BC")
    commit(world, "C", "second", "BC")
    world.cut("B", "C")
    empty_again(world, "B")
    world.connect("A", "B")
    for follower in world["A"].core.followers.values():
        follower.heard_at = world.now
    writes = world.propose("A", "lost")
    reads = world.read("A")
    world.pump("AB", rounds=8)
    assert (world.leaders, acknowledged(writes), reads) == ("AC", [], [])
    world.heal("B")
    world.heal("A")
    world.pump()
    assert world.seen("A") == world.seen("B") == world.seen("C") == ["first", "second"]


def test_a_lost_question_is_repeated() -> None:
    world = new_world()
    world.elect("A")
    commit(world, "A", "first", "ABC")
    empty_again(world, "B")
    world.drop("B", "C")
    world.pump()
    assert world.seen("B") == []
    world["B"].late_start.ask()
    world.pump()
    assert world.seen("B") == ["first"]


def test_a_snapshot_that_was_sent_during_the_question_is_sent_again() -> None:
    world = World(founding_number=lambda machine, payload: 7, trailing_entries=0)
    world.elect("A")
    commit(world, "A", "first", "ABC")
    empty_again(world, "B")
    world.drop("B", "C")
    commit(world, "A", "second", "ABC")
    world["A"].snapshotter.take_snapshot()
    world.pump(rounds=3)
    world["A"].send_snapshot(peer_node("B"))
    assert isinstance(world.in_flight("A", "B")[-1], msg.SnapshotChunk)
    world.pump(rounds=3)
    world["B"].late_start.ask()
    world.pump(rounds=20)
    assert (world.seen("B"), world["B"].core.counters["installs"]) == (["first", "second"], 1)


def test_a_candidate_withdraws_once_a_peer_shows_that_the_cluster_has_run() -> None:
    world = new_world()
    world.isolate("C")
    world.campaign("A")
    world.deliver("A", "B")
    world.deliver("B", "A")
    assert world["A"].core.role == CANDIDATE
    world["C"].identity.founding = 9
    world.connect("A", "C")
    world.exchange("AB")
    assert (world["A"].core.role, world.leaders) == (FOLLOWER, "")


@pytest.mark.parametrize(("names", "founders"), [("ABC", "AB"), ("ABCDE", "ABC")])
def test_a_member_that_merely_starts_late_becomes_a_voter(names: str, founders: str) -> None:
    world = new_world(names)
    for name in names.removeprefix(founders):
        world.kill(name)
    world.elect("A", founders)
    commit(world, "A", "first", founders)
    late = names[len(founders)]
    world.start(late)
    world.pump()
    world.kill("A")
    world.elect("B")
    commit(world, "B", "second", founders[1:] + late)


def test_a_first_leader_that_crashes_before_any_commit_blocks_no_founding() -> None:
    world = new_world()
    world.campaign("A")
    while not world.leaders:
        world.exchange(rounds=1)
    world.restart("A")
    assert (world["A"].core.last().term, world["B"].core.last().term) == (1, 0)
    world.elect("A")
    commit(world, "A", "first", "ABC")


def test_a_member_with_entries_never_abstains() -> None:
    world = new_world()
    world.elect("A")
    commit(world, "A", "first", "ABC")
    world.kill("A")
    world.restart("B")
    world.elect("C", "BC")
