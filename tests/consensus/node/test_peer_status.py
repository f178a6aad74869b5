"""The reported log position of a member that does not respond."""

from raftcoord.consensus import messages as msg
from raftcoord.consensus.transport.peers import PeerNode
from tests.consensus.harness.lockstep import World


def working(names: str = "ABC") -> World:
    """Return a cluster led by A with a few fully replicated entries."""
    world = World(names)
    world.elect("A")
    world.propose("A", "1", "2", "3")
    world.pump(rounds=2)
    return world


def test_a_member_that_stopped_keeps_its_position() -> None:
    world = working()
    last = world["A"].core.log.last_index
    world.kill("C")
    world.propose("A", "4", "5")
    world.pump(rounds=2)
    assert world["A"].replication.position(PeerNode("C")) == last
    assert world["A"].core.log.last_index - last == 2
    world.start("C")
    assert world["A"].replication.position(PeerNode("C")) == last, "until it answers"
    world.pump(rounds=2)
    assert world["A"].replication.position(PeerNode("C")) == world["A"].core.log.last_index


def test_the_next_leader_knows_where_the_last_one_was() -> None:
    world = working()
    last = world["A"].core.log.last_index
    world.kill("A")
    world.elect("B")
    assert world["B"].replication.position(PeerNode("A")) == last


def test_an_earlier_term_does_not_lower_a_position() -> None:
    """B follows A, leads for a while, steps down without a successor, and leads again."""
    world = working()
    world.elect("B")
    world.propose("B", "4", "5", "6")
    world.pump(rounds=2)
    last = world["B"].core.log.last_index
    world.kill("A")
    world["B"].elections.follow(world["B"].core.term, None)
    world.elect("B")
    assert world["B"].replication.position(PeerNode("A")) == last


def test_a_member_that_was_never_heard_is_at_no_position() -> None:
    world = working()
    world.kill("C")
    world.kill("A")
    world.start("A")
    world.elect("B")
    assert world["B"].replication.position(PeerNode("C")) is None
    assert world["B"].replication.position(PeerNode("A")) == world["B"].core.log.last_index


def test_a_new_incarnation_has_no_position() -> None:
    world = working()
    world.kill("C")
    world["A"].change_configuration(world["A"].core.history.current.without("C"), lambda _: None)
    world.pump(rounds=2)
    world.join("C", 7)
    world["A"].on_join(PeerNode("C"), msg.Join(term=0, incarnation=7, peer="C:1", http="C:2"))
    assert world["A"].core.history.current.members["C"].incarnation == 7
    assert world["A"].replication.position(PeerNode("C")) is None


def test_silent_and_leaderless_peers_are_distinguished() -> None:
    """C's connections to A and B stay open, as they do when a cable is cut."""
    world = working()
    assert world["C"].elections.responsive_peers() is None, "it has a leader"
    world.cut("A", "C")
    world.cut("B", "C")
    for _ in range(10):
        world.tick("C", dt=0.1)
    assert (world["C"].core.leader, world["C"].elections.responsive_peers()) == (None, None), (
        "it has just begun to look"
    )
    for _ in range(30):
        world.tick("C", dt=0.1)
    assert world["C"].elections.responsive_peers() == frozenset()
    world.connect("B", "C")
    world.inject("B", "C", msg.PreVoteRequest(term=0, next_term=1, last_term=0, last_index=0))
    assert world["C"].elections.responsive_peers() == {"B"}
