"""Members change one at a time, and a new node votes only after it has caught up."""

from raftcoord.consensus.raft.core import LEADER
from raftcoord.consensus.raft.pending import Outcome
from raftcoord.consensus.rules.membership import Member
from tests.consensus.harness.lockstep import World, acknowledged, kinds


def test_a_second_removal_waits_for_the_first() -> None:
    world = World()
    world.elect("A")
    world.pump(rounds=2)
    world.isolate("A")
    removed: list[Outcome] = []
    for name in "BC":
        new = world["A"].core.history.current.without(name)
        world["A"].change_configuration(new, removed.append)
    assert kinds(removed) == ["refused"], "the first one is not committed"
    assert world["A"].core.voters == {"A", "C"}
    left = world.propose("A", "left")
    for _ in range(3):
        world.tick("A", dt=0.1)
    assert not left
    world.elect("B", "BC")
    right = world.propose("B", "right")
    world.pump("BC", rounds=3)
    assert acknowledged(right) == ["right"]
    world.heal("A")
    world.pump(rounds=4)
    assert kinds(left) == ["unknown"]
    assert kinds(removed) == ["refused", "unknown"]
    assert world["A"].core.voters == set("ABC"), "undone with its entry"
    assert world.seen("A") == world.seen("B") == world.seen("C") == ["right"]


def test_an_empty_node_does_not_block_writes() -> None:
    world = World()
    world.elect("A")
    world.pump(rounds=2)
    world.isolate("C")
    added: list[Outcome] = []
    learner = Member("D:1", "D:2", incarnation=7, voter=False, promote=True)
    new = world["A"].core.history.current.with_member("D", learner)
    world["A"].change_configuration(new, added.append)
    results = world.propose("A", "value")
    world.pump("AB", rounds=50)
    assert kinds(added) == ["applied"]
    assert acknowledged(results) == ["value"]
    assert world["A"].core.voters == set("ABC"), "a lagging learner is not promoted"


def test_a_learner_is_promoted_when_it_has_caught_up() -> None:
    world = World(promote_within=5, batch=100)
    world.elect("A")
    world.propose("A", *(f"value-{n:02}" for n in range(40)))
    world.pump(rounds=10)
    world.join("D", 7)
    learner = Member("D:1", "D:2", incarnation=7, voter=False, promote=True)
    new = world["A"].core.history.current.with_member("D", learner)
    world["A"].change_configuration(new, lambda outcome: None)
    behind = []
    for _ in range(100):
        world.tick("A", dt=0.01)
        world.deliver("A", "D", 1)
        for name in "BC":
            world.deliver("A", name)
            world.deliver(name, "A")
        world.deliver("D", "A")
        if "D" in world["A"].core.voters:
            break
        behind.append(world["A"].core.last().index - world["D"].core.last().index)
    assert "D" in world["A"].core.voters
    assert max(behind) > 30
    assert min(behind) <= 5
    world.pump(rounds=3)
    assert world["D"].core.is_voter()
    assert world.leaders == "A"
    world.isolate("B")
    world.isolate("C")
    results = world.propose("A", "two of four")
    world.pump("AD", rounds=5)
    assert not results, "now it counts among four"
    assert world["A"].core.role == LEADER
