"""Membership changes (Ongaro's dissertation, chapter 4)."""

import itertools

import pytest

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import FOLLOWER, LEADER
from raftcoord.consensus.raft.pending import Outcome
from raftcoord.consensus.rules.membership import Configuration, Member
from tests.consensus.harness.lockstep import World, acknowledged, kinds
from tests.consensus.harness.scenarios import led_by_a


def change(world: World, leader: str, new: Configuration) -> list[Outcome]:
    """Request a configuration change. Return a list that collects the outcome."""
    results: list[Outcome] = []
    world[leader].change_configuration(new, results.append)
    world.tick(leader)
    return results


def present(world: World, name: str) -> Configuration:
    """Return a member's current configuration."""
    return world[name].core.history.current


def learner(name: str, incarnation: int, *, promote: bool = False) -> Member:
    return Member(f"{name}:1", f"{name}:2", incarnation=incarnation, voter=False, promote=promote)


def test_section_4_1_in_force_at_append_on_every_node() -> None:
    world = led_by_a()
    results = change(world, "A", present(world, "A").with_member("D", learner("D", 7)))
    assert not results
    assert "D" in present(world, "A").members
    assert "D" not in present(world, "B").members
    world.deliver("A", "B")
    assert "D" in present(world, "B").members
    assert world["B"].core.commit < world["B"].core.history.index, "committed or not"


def test_section_4_1_a_follower_uses_an_uncommitted_configuration() -> None:
    """A and B alone may have committed C's removal, so B and C must not form a quorum."""
    world = led_by_a()
    world.cut("A", "C")
    results = change(world, "A", present(world, "A").without("C"))
    world.deliver("A", "B")
    assert world["B"].core.voters == {"A", "B"}
    world.deliver("B", "A")
    world.tick("A")
    assert kinds(results) == ["applied"]
    world.isolate("A")
    world.connect("B", "C")
    for name in "BCB":
        world.campaign(name)
        world.exchange("BC")
        assert world[name].core.role == FOLLOWER


def test_section_4_1_undone_at_truncation_and_after_a_restart() -> None:
    world = led_by_a("ABCDE")
    world.cut("A", "C")
    world.cut("A", "D")
    world.cut("A", "E")
    results = change(world, "A", present(world, "A").without("E"))
    world.exchange("AB")
    assert world["B"].core.voters == set("ABCD")
    world.restart("B")
    assert world["B"].core.voters == set("ABCD"), "it is in the log, so it is in force"
    world.isolate("A")
    world.elect("C", "CDE")
    world.pump("BCDE", rounds=3)
    assert world["B"].core.voters == set("ABCDE")
    world.restart("B")
    assert world["B"].core.voters == set("ABCDE")
    world.heal("A")
    world.pump(rounds=5)
    assert world["A"].core.voters == set("ABCDE")
    assert kinds(results) == ["unknown"]


def test_section_4_1_a_snapshot_brings_its_configuration() -> None:
    world = World(trailing_entries=0)
    world.elect("A")
    world.pump(rounds=2)
    world.isolate("C")
    results = change(world, "A", present(world, "A").with_member("D", learner("D", 7)))
    world.pump("AB", rounds=2)
    world.propose("A", *map(str, range(9)))
    world.pump("AB", rounds=2)
    world["A"].snapshotter.take_snapshot()
    world.pump("AB", rounds=2)
    assert kinds(results) == ["applied"]
    assert "D" not in present(world, "C").members
    world.heal("C")
    world.pump(rounds=5)
    assert world["C"].core.counters["installs"] == 1
    assert "D" in present(world, "C").members
    for name in "AC":
        world.restart(name)
        assert "D" in present(world, name).members


def test_section_4_1_a_snapshot_undoes_an_uncommitted_change() -> None:
    """An isolated leader has an uncommitted change, which the snapshot must undo."""
    world = World(trailing_entries=0)
    world.elect("A")
    world.pump(rounds=2)
    world.isolate("A")
    results = change(world, "A", present(world, "A").without("C"))
    world.elect("B", "BC")
    world.propose("B", *map(str, range(9)))
    world.pump("BC", rounds=2)
    world["B"].snapshotter.take_snapshot()
    world.pump("BC", rounds=2)
    assert world["A"].core.voters == {"A", "B"}
    world.heal("A")
    world.pump(rounds=5)
    assert world["A"].core.counters["installs"] == 1
    assert world["A"].core.voters == set("ABC")
    assert kinds(results) == ["unknown"]
    world.restart("A")
    assert world["A"].core.voters == set("ABC")


def test_section_4_1_a_snapshot_holds_no_change_behind_its_end() -> None:
    world = led_by_a()
    world.propose("A", "value")
    world.pump(rounds=2)
    world.isolate("A")
    change(world, "A", present(world, "A").without("C"))
    world["A"].snapshotter.take_snapshot()
    world.tick("A")
    assert world["A"].core.log.snapshot.index < world["A"].core.history.index
    world.elect("B", "BC")
    world.pump("BC", rounds=2)
    world.heal("A")
    world.pump(rounds=4)
    world.restart("A")
    assert world["A"].core.voters == set("ABC")


def test_section_4_1_one_at_a_time_and_by_a_single_step() -> None:
    world = led_by_a()
    assert kinds(change(world, "B", present(world, "B").without("C"))) == ["refused"]
    two = present(world, "A").with_member("D", Member("D:1", "D:2"))
    two = two.with_member("E", Member("E:1", "E:2"))
    assert kinds(change(world, "A", two)) == ["refused"]
    first = change(world, "A", present(world, "A").with_member("D", learner("D", 7)))
    second = change(world, "A", present(world, "A").with_member("E", learner("E", 8)))
    assert (kinds(first), kinds(second)) == ([], ["refused"])
    world.pump(rounds=2)
    assert kinds(first) == ["applied"]
    third = change(world, "A", present(world, "A").with_member("E", learner("E", 8)))
    world.pump(rounds=2)
    assert kinds(third) == ["applied"]


def test_not_before_an_entry_of_the_own_term_is_committed() -> None:
    """Ongaro, "bug in single-server membership changes" (raft-dev, 2015)."""
    world = led_by_a()
    world.isolate("A")
    world.campaign("B")
    for _ in range(2):
        world.deliver("B", "C")
        world.deliver("C", "B")
    assert world["B"].core.role == LEADER
    new = present(world, "B").with_member("D", learner("D", 7))
    assert kinds(change(world, "B", new)) == ["refused"]
    world.pump("BC", rounds=2)
    results = change(world, "B", new)
    world.pump("BC", rounds=2)
    assert kinds(results) == ["applied"]


def test_two_overlapping_changes_commit_one_index_once() -> None:
    """If nodes adopted configurations at different points, B and C could elect a second leader."""
    world = led_by_a()
    world.isolate("B")
    world.join("D", 7)
    world.connect("A", "D")
    change(world, "A", present(world, "A").with_member("D", learner("D", 7)))
    world.pump("ACD", rounds=3)
    results = change(world, "A", present(world, "A").promoted("D"))
    world.deliver("A", "C")
    world.deliver("C", "A")  # C acknowledged it, and hears nothing more
    world.cut("A", "C")
    world.cut("C", "D")
    world.pump("AD", rounds=3)
    assert kinds(results) == ["applied"]
    assert world["C"].core.commit < world["C"].core.history.index
    world.join("E", 8)
    world.cut("B", "E")
    world.cut("C", "E")
    change(world, "A", present(world, "A").with_member("E", learner("E", 8)))
    world.pump("ADE", rounds=4)
    assert "E" not in world["A"].core.voters, "A and D are no majority of four"
    mine = world.propose("A", "X")
    world.pump("ADE", rounds=4)
    assert not mine
    world.connect("B", "C")
    for name in "CBCB":
        world.campaign(name)
        world.exchange("BC")
        assert world[name].core.role == FOLLOWER, "B and C are no majority of A, B, C, D"
    for a, b in itertools.combinations("ABCDE", 2):
        world.connect(a, b)
    world.tick("A", dt=1.0)  # A steps down, having heard only from D
    world.elect("A")
    world.pump(rounds=8)
    assert [world.seen(name) for name in "ABCDE"] == [["X"]] * 5
    assert world["A"].core.voters == set("ABCD")


def test_section_4_2_2_a_leader_that_removes_itself() -> None:
    world = led_by_a()
    world.isolate("C")
    results = change(world, "A", present(world, "A").without("A"))
    world.pump("AB", rounds=3)
    assert world["A"].core.role == LEADER, "it leads on until that is committed"
    assert not results, "and does not count itself: of B and C it needs both"
    world.heal("C")
    world.pump(rounds=3)
    assert kinds(results) == ["applied"]
    assert world["A"].core.role == FOLLOWER
    for _ in range(5):
        world["A"].core.deadline = world.now
        world.tick("A")
        world.exchange()
    assert world["A"].core.role == FOLLOWER, "nor does it ever campaign again"
    term = world["A"].core.term
    world.elect("B")
    assert world["B"].core.term == term + 1
    results = world.propose("B", "without A")
    world.pump(rounds=2)
    assert acknowledged(results) == ["without A"]


def test_section_4_2_2_a_leader_whose_removal_is_not_committed_is_still_needed() -> None:
    """B lacks the entry, so A rejects B's candidacy. A must campaign although it is no voter."""
    world = led_by_a("AB")
    world.isolate("A")
    change(world, "A", present(world, "A").without("A"))
    world.restart("A")
    assert world["A"].core.voters == {"B"}
    world.connect("A", "B")
    world.campaign("B")
    world.exchange()
    assert world["B"].core.role == FOLLOWER
    world.elect("A")
    world.pump(rounds=3)
    assert world["A"].core.role == FOLLOWER, "committed, so it is out"
    assert world["B"].core.voters == {"B"}
    for _ in range(3):
        world["A"].core.deadline = world.now
        world.tick("A")
        assert not [m for m in world.in_flight("A", "B") if isinstance(m, msg.PreVoteRequest)]
    world.elect("B")


def test_section_4_2_3_an_unaware_removed_member_cannot_be_elected() -> None:
    world = led_by_a("ABCD")
    world.isolate("D")
    change(world, "A", present(world, "A").without("D"))
    world.pump("ABC", rounds=2)
    world.heal("D")
    world.kill("A")  # no live leader blocks pre-votes now
    for _ in range(3):
        world.campaign("D")
        world.exchange()
        assert world.leaders == "", "its log is behind every majority's"
    world.elect("B")
    assert world["B"].core.voters == set("ABC")


def test_join_requests_of_a_removed_member_are_ignored() -> None:
    world = led_by_a()
    world.join("D", 9)
    join = msg.Join(term=0, incarnation=9, peer="D:1", http="D:2")
    world.inject("D", "A", join)
    world.pump("ABC", rounds=2)
    assert "D" in present(world, "A").members
    change(world, "A", present(world, "A").without("D"))
    world.pump("ABC", rounds=2)
    world.inject("D", "A", join)  # D has learned of neither change
    assert "D" not in present(world, "A").members
    world.inject("D", "A", msg.Join(term=0, incarnation=10, peer="D:1", http="D:2"))
    assert "D" in present(world, "A").members, "with new data it may"


@pytest.mark.parametrize(("sender", "forwarded_for"), [("C", ""), ("B", "C")])
def test_a_late_join_request_of_an_ended_process_demotes_no_voter(
    sender: str, forwarded_for: str
) -> None:
    world = led_by_a()
    late = msg.Join(term=0, incarnation=9, peer="C:1", http="C:2", node=forwarded_for)
    world.inject(sender, "A", late)
    assert present(world, "A").voters == set("ABC")


def test_a_forwarded_join_request_replaces_a_member_that_is_gone() -> None:
    """At a new address, the node hears nothing from the leader, and so does not know its term."""
    world = led_by_a()
    world.kill("C")
    world.inject("B", "A", msg.Join(term=0, incarnation=9, peer="C:3", http="C:4", node="C"))
    assert present(world, "A").members["C"].incarnation == 9


def test_section_4_2_1_a_learner_neither_campaigns_nor_counts() -> None:
    world = led_by_a()
    world.join("D", 7)
    change(world, "A", present(world, "A").with_member("D", learner("D", 7)))
    world.pump(rounds=3)
    assert world["D"].core.last() == world["A"].core.last()
    results = world.propose("D", "through a learner")
    world.pump(rounds=2)
    assert acknowledged(results) == ["through a learner"]
    assert world["A"].core.followers["D"].match_index == world["A"].core.last().index
    for name in "BC":
        world.isolate(name)
    results = world.propose("A", "value")
    world.pump("AD", rounds=3)
    assert world["D"].core.last() == world["A"].core.last()
    assert not results
    read = world.read("A")
    world.pump("AD", rounds=3)
    assert read == []
    world.pump("AD", rounds=10)
    assert world["A"].core.role == FOLLOWER, "a learner's responses make no quorum"
    for _ in range(5):
        world["D"].core.deadline = world.now
        world.tick("D")
        assert world["D"].core.role == FOLLOWER
        assert not [m for m in world.in_flight("D", "A") if isinstance(m, msg.PreVoteRequest)]
