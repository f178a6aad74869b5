"""Failure handling: pre-vote, failover, damaged log tails and wiped members."""

from random import Random

import pytest

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import CANDIDATE, FOLLOWER, LEADER
from raftcoord.consensus.rules.membership import Member
from tests.consensus.harness.lockstep import World, acknowledged
from tests.consensus.harness.scenarios import led_by_a

# Pre-vote.


def test_prevote_a_refusal_carries_the_term() -> None:
    """Two of three connected members: one has the longer log, the other the higher term."""
    world = led_by_a()
    world.isolate("A")
    results = world.propose("A", *(f"mine-{n}" for n in range(3)))
    world.campaign("B")
    world.deliver("B", "C")
    world.deliver("C", "B")  # C grants the pre-vote; B campaigns in term 2
    world.kill("C")
    assert (world["B"].core.term, world["A"].core.term) == (2, 1)
    assert world["A"].core.last() > world["B"].core.last()
    world.pump("A", rounds=15)  # it steps down
    world.heal("A")
    world.campaign("A")
    world.exchange()
    assert world["A"].core.term == 2, "the rejection carried the newer term"
    world.elect("A")
    assert acknowledged(results) == [f"mine-{n}" for n in range(3)]


def test_prevote_is_refused_while_a_leader_is_heard() -> None:
    world = led_by_a()
    world["C"].core.deadline = world.now
    world.tick("C")
    assert [type(m) for m in world.in_flight("C", "B")] == [msg.PreVoteRequest]
    world.exchange()
    assert world.leaders == "A"
    assert world["C"].core.term == 1
    world.cut("A", "C")
    world.pump("AB", rounds=2)
    world["C"].core.deadline = world.now
    world.tick("C")
    world.deliver("C", "B")
    [answer] = [m for m in world.in_flight("B", "C") if isinstance(m, msg.PreVote)]
    assert not answer.granted, "B hears A"


# Crashed and silent leaders.


def next_leader(world: World, step: float) -> float:
    """Advance in steps until a leader is ready, and return the elapsed seconds."""
    since = world.now
    while not any(world[name].proposals.is_ready() for name in world.leaders):
        assert world.now - since < 2.0
        world.tick(dt=step)
        world.exchange()
    return world.now - since


@pytest.mark.parametrize("killed", ["A", "B", "C"])
def test_a_crashed_leader_is_replaced_at_once(killed: str) -> None:
    world = World()
    world.elect(killed)
    world.pump(rounds=2)
    world.kill(killed)
    assert next_leader(world, 0.001) < 0.05


@pytest.mark.parametrize("seed", range(5))
def test_a_silent_leader_is_replaced_within_a_second(seed: int) -> None:
    world = World()
    world.chance = Random(seed).random
    world.elect("A")
    world.pump(rounds=2)
    world.isolate("A")
    members = dict(world.members)
    del world.members["A"]  # stopped, but its connections stay open
    assert 0.3 < next_leader(world, 0.01) < 1.0
    world.members = members
    world.heal("A")
    world.pump(rounds=3)
    assert world.leaders in ("B", "C")


def test_followers_of_a_dead_leader_do_not_split_the_vote() -> None:
    world = World("ABCDE")
    world.elect("C")
    world.pump(rounds=2)
    world.kill("C")
    before = {name: world[name].core.counters["elections"] for name in "ABDE"}
    next_leader(world, 0.001)
    stood = [name for name in "ABDE" if world[name].core.counters["elections"] > before[name]]
    assert stood == ["A"], "the lowest id first, the others a little later"


# Damaged log tails.


def damaged(*, segment: int = 1 << 16) -> tuple[World, list[str]]:
    """Return a cluster in which F has lost entries that only it and leader A had acknowledged.

    A has restarted too, with a commit index below the writes that it confirmed to clients.
    """
    values = [f"value-{n}" for n in range(4)]
    world = World("ACF", segment=segment, batch=1)
    world.elect("A")
    world.pump(rounds=2)
    world.isolate("C")
    results = world.propose("A", *values)
    environment = world.members["F"].environment
    environment.hold()  # one write for the first entry, and a second for the rest
    world.deliver("A", "F")
    environment.release()
    world.deliver("F", "A")
    world.tick("A")
    assert acknowledged(results) == values
    for name in "AF":
        world.kill(name)
    world.damage("F", "value-1")
    for name in "AF":
        world.start(name)
    assert world["F"].core.log.abstains
    assert world.holds("F", "value-0")
    assert not world.holds("F", "value-1")
    assert world["A"].core.commit < world["A"].core.last().index
    return world, values


def elected_by_c_alone(world: World) -> None:
    """Elect A with C's vote, then cut C off. F does not count."""
    world.connect("A", "C")
    world.campaign("A")
    for _ in range(2):
        world.deliver("A", "C")
        world.deliver("C", "A")
    assert world["A"].core.role == LEADER
    world.cut("A", "C")


def test_tail_cut_neither_votes_nor_campaigns_nor_counts() -> None:
    world, values = damaged()
    for name in "AFAF":
        world.campaign(name)
        world.exchange("AF", rounds=6)
        assert world.leaders == "", "F alone could make A a leader"
    elected_by_c_alone(world)
    results = world.propose("A", "new")
    world.pump("AF", rounds=5)
    assert world["F"].core.last() == world["A"].core.last()
    assert world["A"].core.followers["F"].match_index == 0
    assert world["A"].core.commit < world["A"].core.noop_index
    world.connect("A", "C")
    world.pump(rounds=3)
    assert acknowledged(results) == ["new"]
    assert not world["F"].core.log.abstains, "A committed in its own term, and F holds all of that"
    assert world.seen("F") == [*values, "new"]
    world.isolate("C")
    again = world.propose("A", "with F")
    world.pump("AF", rounds=3)
    assert acknowledged(again) == ["with F"]


def test_tail_cut_grants_no_vote() -> None:
    world, _ = damaged()
    world.inject("A", "F", msg.PreVoteRequest(term=1, next_term=2, last_term=1, last_index=99))
    [refusal] = world.in_flight("F", "A")
    assert isinstance(refusal, msg.PreVote)
    assert not refusal.granted
    world.drop("F", "A")
    world.inject("A", "F", msg.VoteRequest(term=9, last_term=1, last_index=99))
    assert world["F"].core.term == 9
    assert world["F"].core.voted_for is None
    assert not world.in_flight("F", "A")


def test_tail_cut_is_not_healed_by_a_leader_that_committed_nothing_in_its_term() -> None:
    """F reaches A's stale commit index but still lacks entries that it acknowledged.

    If that healed F, it could be elected with C's vote and lose them.
    """
    world, values = damaged()
    elected_by_c_alone(world)
    for _ in range(30):
        if world.holds("F", "value-1"):
            break
        if not world.deliver("A", "F", 1):
            world.deliver("F", "A")
            world.tick("A", dt=0.01)
    assert world.holds("F", "value-1")
    assert not world.holds("F", "value-2")
    assert world["F"].core.last().index >= world["A"].core.commit
    world.kill("A")
    world.connect("C", "F")
    for _ in range(3):
        for name in "FC":
            world.campaign(name)
            world.exchange("CF", rounds=6)
            assert world.leaders == "", "only A has all that was acknowledged"
    world.restart("F")
    assert world["F"].core.log.abstains, "that it was cut is durable"
    world.start("A")
    world.connect("A", "C")
    world.elect("A")
    world.pump(rounds=4)
    assert world.seen("F") == world.seen("C") == world.seen("A") == values
    assert not world["F"].core.log.abstains
    world.restart("F", power=True)
    assert not world["F"].core.log.abstains, "and so is that it was healed"


def test_tail_cut_by_a_power_cut_is_no_damage() -> None:
    """Unsynced entries were never acknowledged."""
    world = led_by_a()
    world.members["B"].environment.hold()
    world.propose("A", "value")
    world.deliver("A", "B")
    world.restart("B", power=True)
    assert not world["B"].core.log.abstains
    world.pump(rounds=2)
    assert world.seen("B") == ["value"]


# Wiped members.


def wiped(world: World, name: str = "C") -> None:
    """Restart a member empty, with a new incarnation."""
    world.join(name, 9)
    world.pump(rounds=1)


def test_a_wiped_member_does_not_count() -> None:
    world = led_by_a()
    world.propose("A", "value")
    world.pump(rounds=2)
    assert world["A"].core.followers["C"].match_index == world["A"].core.last().index
    wiped(world)
    world.isolate("B")
    results = world.propose("A", "with a stranger")
    world.pump("AC", rounds=5)
    assert world.holds("C", "with a stranger")
    assert world["A"].core.followers["C"].match_index == 0
    assert not results
    world.pump("AC", rounds=12)
    assert world["A"].core.role == FOLLOWER


def test_a_wiped_member_does_not_vote() -> None:
    """B was cut off when A and C acknowledged; then C is wiped, and A is away."""
    world = led_by_a()
    world.isolate("B")
    results = world.propose("A", "value")
    world.pump("AC", rounds=2)
    assert acknowledged(results) == ["value"]
    world.join("C", 9)
    world.isolate("A")
    world.connect("B", "C")
    for name in "BCBC":
        world.campaign(name)
        world.exchange("BC")
        assert world[name].core.role == FOLLOWER


def test_a_wiped_members_vote_is_not_counted() -> None:
    """The empty node grants its vote, but the candidate checks the incarnation."""
    world = led_by_a()
    world.isolate("A")
    world.campaign("B")
    world.deliver("B", "C")
    world.deliver("C", "B")  # pre-vote from C's original incarnation
    assert world["B"].core.role == CANDIDATE
    world.join("C", 9)
    world.inject("B", "C", msg.VoteRequest(term=2, last_term=1, last_index=2))
    [vote] = [m for m in world.in_flight("C", "B") if isinstance(m, msg.Vote)]
    world.inject("C", "B", vote)
    assert world["B"].core.role == CANDIDATE


@pytest.mark.parametrize("killed", ["A", "B"])
def test_a_wiped_member_comes_back_as_a_learner_and_is_promoted(killed: str) -> None:
    world = led_by_a()
    world.propose("A", "value")
    world.pump(rounds=2)
    world.join("C", 9)
    join = msg.Join(term=world["A"].core.term, incarnation=9, peer="C:1", http="C:2")
    world.inject("C", "A", join)
    world.inject("C", "A", join)  # a retry
    assert world["A"].core.voters == {"A", "B"}
    assert not world["A"].core.history.current.members["C"].voter
    world.pump(rounds=6)
    assert world["A"].core.voters == set("ABC")
    assert world["C"].core.history.current.members["C"] == Member("C:1", "C:2", incarnation=9)
    assert world["C"].core.is_voter()
    world.inject("C", "A", join)  # a late retry
    assert world["A"].core.voters == set("ABC")
    world.kill(killed)
    other = "B" if killed == "A" else "A"
    if killed == "A":
        world.elect("B")
    results = world.propose(other, "with the new one")
    world.pump(rounds=3)
    assert acknowledged(results) == ["with the new one"]
    assert world.seen("C") == ["value", "with the new one"]


def test_a_follower_sends_a_join_on_to_its_leader_once() -> None:
    world = led_by_a()
    world.join("D", 7)
    join = msg.Join(term=0, incarnation=7, peer="D:1", http="D:2")
    world.inject("D", "B", join)
    [forwarded] = [m for m in world.in_flight("B", "A") if isinstance(m, msg.Join)]
    assert (forwarded.node, forwarded.incarnation, forwarded.peer) == ("D", 7, "D:1")
    world.inject("A", "C", forwarded)
    assert not [m for m in world.in_flight("C", "A") if isinstance(m, msg.Join)]
    world.inject("B", "A", forwarded)
    learner = world["A"].core.history.current.members["D"]
    assert (learner.incarnation, learner.voter) == (7, False)
    assert "B" in world["A"].core.voters


def test_a_join_adopts_no_term_and_is_for_the_leader_only() -> None:
    world = led_by_a()
    world.join("D", 7)
    join = msg.Join(term=99, incarnation=7, peer="D:1", http="D:2")
    world.inject("D", "B", join)
    assert "D" not in world["B"].core.history.current.members
    world.inject("D", "A", join)
    assert "D" in world["A"].core.history.current.members
    assert world["A"].core.term == world["B"].core.term == 1
