"""A term has at most one leader, and only a leader with a majority stays in office."""

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import CANDIDATE, FOLLOWER, LEADER
from tests.consensus.harness.lockstep import World, acknowledged


def stand(world: World, name: str, asked: str) -> None:
    """Let a member win pre-votes from some others and become a candidate."""
    world.campaign(name)
    for other in asked:
        world.deliver(name, other)
        world.deliver(other, name)
    assert world[name].core.role == CANDIDATE


def test_a_vote_survives_a_power_cut() -> None:
    world = World("ABF")
    world.cut("A", "B")
    stand(world, "A", "F")
    world.deliver("A", "F")
    world.deliver("F", "A")
    assert world["A"].core.role == LEADER
    world.cut("A", "F")
    world.restart("F", power=True)
    assert (world["F"].core.term, world["F"].core.voted_for) == (1, "A")
    for _ in range(2):  # the first attempt only teaches B term 1
        world.campaign("B")
        world.exchange("BF")
    assert world["B"].core.role == LEADER
    assert (world["A"].core.term, world["B"].core.term) == (1, 2), "F's vote of term 1 stays A's"


def test_no_vote_is_sent_before_it_is_durable() -> None:
    world = World("ABF")
    world.cut("A", "B")
    world.cut("B", "F")
    world.campaign("A")
    world.deliver("A", "F")  # the pre-vote
    world.deliver("F", "A")
    world.members["F"].environment.hold()
    world.deliver("A", "F")
    world.tick("F")
    assert world["F"].core.voted_for == "A"
    assert not world.in_flight("F", "A"), "it may still forget this vote"
    world.restart("F", power=True)
    assert world["F"].core.voted_for is None
    world.connect("B", "F")
    world.campaign("B")
    world.exchange("BF")
    assert world["B"].core.role == LEADER
    assert world["A"].core.role == CANDIDATE
    assert world["A"].core.term == world["B"].core.term == 1, "one leader in term 1, and it is B"


def test_candidate_does_not_lead_before_its_own_vote_is_durable() -> None:
    world = World()
    world.members["A"].environment.hold()
    world.campaign("A")
    world.exchange()
    assert [world[name].core.voted_for for name in "ABC"] == ["A"] * 3
    assert world["A"].core.role == CANDIDATE
    world.restart("A", power=True)
    assert (world["A"].core.term, world["A"].core.voted_for) == (0, None)


def test_vote_request_describes_only_a_durable_log() -> None:
    """After a restart with a shorter log, the candidate could otherwise count a late vote."""
    world = World()
    world.elect("A")
    world.members["B"].environment.hold()
    world.propose("A", "x")
    world.exchange()
    world.inject("A", "B", msg.TimeoutNow(term=1))
    world.tick("B")
    assert world["B"].core.role == CANDIDATE
    assert not world.in_flight("B", "C")
    world.members["B"].environment.release()
    world.exchange()
    assert world.leaders == "B"


def test_late_vote_does_not_elect_a_candidate_whose_log_was_damaged_meanwhile() -> None:
    world = World("ABCDE")
    world.elect("A")
    world.pump(rounds=2)
    world.tick("A", dt=world.settings.heartbeat + 0.01)
    [heartbeat] = world.in_flight("A", "B")
    results = world.propose("A", "precious")
    world.deliver("A", "B")
    world.deliver("A", "C")
    world.deliver("C", "A")

    # C votes for B, which has the entry. Both votes wait for their disks.
    for name in "BC":
        world.members[name].environment.hold()
    stand(world, "B", "CE")
    world.deliver("B", "C")
    assert world["C"].core.voted_for == "B"

    # B loses its vote and the entry. It then reaches A's commit index, so it may campaign again.
    world.kill("B", power=True)
    world.damage("B", "precious")
    world.start("B")
    world.inject("A", "B", heartbeat)
    stand(world, "B", "DE")
    assert not world.holds("B", "precious")

    world.deliver("A", "D")
    world.deliver("D", "A")
    world.tick("A")
    assert acknowledged(results) == ["precious"]

    world.deliver("B", "E")
    world.members["C"].environment.release()
    for name in "CE":
        assert isinstance(world.in_flight(name, "B")[-1], msg.Vote)
        world.deliver(name, "B")
    assert world["B"].core.role == CANDIDATE


def test_a_candidates_own_vote_counts_when_it_is_durable() -> None:
    world = World("A")
    world.members["A"].environment.hold()
    world.campaign("A")
    world.tick("A")
    assert world["A"].core.role == CANDIDATE
    world.members["A"].environment.release()
    assert world["A"].core.role == LEADER


def test_a_duplicate_vote_counts_once() -> None:
    world = World("ABCDE")
    stand(world, "A", "BC")
    world.deliver("A", "B")
    [vote] = world.in_flight("B", "A")
    assert isinstance(vote, msg.Vote)
    for _ in range(5):
        world.inject("B", "A", vote)
    assert world["A"].core.role == CANDIDATE
    world.deliver("A", "D")
    world.deliver("D", "A")
    assert world["A"].core.role == LEADER, "with three of five"


def test_a_duplicate_pre_vote_counts_once() -> None:
    world = World("ABCDE")
    world.campaign("A")
    world.deliver("A", "B")
    [vote] = world.in_flight("B", "A")
    assert isinstance(vote, msg.PreVote)
    for _ in range(5):
        world.inject("B", "A", vote)
    assert world["A"].core.role == FOLLOWER
    assert world["A"].core.term == 0


def test_a_non_members_vote_does_not_count() -> None:
    world = World("ABCX", voters="ABC")
    stand(world, "A", "B")
    for non_member in "XY":  # one with a connection, one without
        world.inject(non_member, "A", msg.Vote(term=world["A"].core.term))
    assert world["A"].core.role == CANDIDATE
    world.deliver("A", "C")
    world.deliver("C", "A")
    assert world["A"].core.role == LEADER


def test_a_partitioned_node_cannot_depose_the_leader() -> None:
    world = World()
    world.elect("A")
    world.pump()
    world.isolate("C")
    for _ in range(50):
        world.pump("AB", rounds=10)
        world["C"].core.deadline = world.now
        world.tick("C")
    assert world["C"].core.term == 1, "it could not have won, so it did not campaign"
    world.heal("C")
    world["C"].core.deadline = world.now
    world.tick("C")
    world.pump()
    assert world.leaders == "A"
    assert world["A"].core.term == world["C"].core.term == 1


def test_a_removed_node_cannot_depose_the_leader() -> None:
    world = World()
    world.elect("A")
    world.pump()
    world.isolate("C")  # C does not learn of its removal
    results: list = []
    new = world["A"].core.history.current.without("C")
    world["A"].change_configuration(new, results.append)
    world.pump("AB", rounds=3)
    assert [outcome.kind for outcome in results] == ["applied"]
    assert world["C"].core.is_voter(), "as far as it knows"
    world.heal("C")
    for _ in range(20):
        world["C"].core.deadline = world.now
        world.tick("C")
        world.pump(rounds=2)
    assert world.leaders == "A"
    assert world["A"].core.term == 1
    assert world["C"].core.term == 1


def test_an_isolated_leader_steps_down() -> None:
    world = World()
    world.elect("A")
    world.propose("A", "1")
    world.pump()
    world.isolate("A")
    since = world.now
    reads = world.read("A")
    while world["A"].core.role == LEADER:
        assert world.now - since <= world.settings.election_max + 0.1
        reads += world.read("A")
        world.tick("A", dt=0.05)
    assert set(reads) <= {None}
    assert world.read("A") == [None]
    assert not world["A"].proposals.is_ready()
    world.elect("B", "BC")
    results = world.propose("B", "2")
    world.pump("BC", rounds=2)
    assert acknowledged(results) == ["2"]
