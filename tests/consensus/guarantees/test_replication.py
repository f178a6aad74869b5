"""Stale and repeated messages neither commit nor truncate entries."""

import pytest

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import LEADER
from tests.consensus.harness.lockstep import World, acknowledged


def test_a_stale_response_commits_nothing() -> None:
    world = World("CDEFL")
    world.elect("L")
    world.propose("L", "x", "y", "z")
    world.tick("L")
    world.drop("L", "C", "D", "E")
    world.deliver("L", "F")
    slow = world.in_flight("F", "L")
    world.drop("F", "L")
    assert [answer.index for answer in slow if answer.carried] == [5]
    world.elect("C", "CDE")
    world.pump("CDEFL", rounds=3)
    world.elect("L", "LDE")
    results = world.propose("L", "mine")
    world.tick("L")
    assert world["L"].core.last().index == 5
    assert world.deliver("L", "D")
    world.deliver("D", "L")
    world.drop("L", "C", "E", "F")
    world.drop("F", "L")
    for answer in slow:
        world.inject("F", "L", answer)
    world.tick("L")
    assert not results, "F does not hold it"
    assert world["L"].core.followers["F"].match_index < 5
    world.kill("L")
    world.kill("D")
    world.tick("C", dt=1.0)  # C still leads term 2 and must step down
    world.elect("E")
    world.pump()
    assert world.seen("E") == world.seen("F") == []


def test_a_resend_does_not_truncate() -> None:
    values = [f"value-{n:02}" for n in range(20)]
    world = World("FGL", batch=100)
    world.elect("L")
    results = world.propose("L", *values)
    world.tick("L")
    world.drop("L", "G")
    sent = world.in_flight("L", "F")
    assert len(sent) > 2
    world.deliver("L", "F")
    world.deliver("F", "L", 2)
    world.tick("L", dt=0.06)
    resent = world.in_flight("L", "F")
    world.drop("L", "G")
    world.deliver("F", "L")
    world.tick("L")
    assert acknowledged(results) == values
    world.deliver("L", "F", 1)
    for message in (*resent, *sent):  # late duplicates
        world.inject("L", "F", message)
    world.kill("L")
    world.elect("F")
    world.pump()
    assert world.seen("F") == world.seen("G") == values


def test_the_next_index_never_falls_below_acknowledged_entries() -> None:
    world = World("FGL", batch=100)
    world.elect("L")
    world.propose("L", *(f"value-{n:02}" for n in range(20)))
    world.tick("L")
    world.deliver("L", "F")
    matched = 0
    answers = world.in_flight("F", "L")
    while world.deliver("F", "L", 1):
        assert world["L"].core.followers["F"].match_index >= matched
        matched = world["L"].core.followers["F"].match_index
        assert world["L"].core.followers["F"].next_index == world["L"].core.last().index + 1
    assert matched == world["L"].core.last().index
    world.inject("F", "L", answers[0])
    assert world["L"].core.followers["F"].match_index == matched
    assert world["L"].core.followers["F"].next_index == matched + 1


def test_a_message_from_an_old_socket_does_not_truncate() -> None:
    world = World("FGL")
    world.elect("L")
    world.pump()
    world.tick("L", dt=0.06)
    world.drop("L", "G")
    [old] = world.in_flight("L", "F")
    world.connect("L", "F")
    results = world.propose("L", "value")
    world.tick("L", dt=0.06)
    world.drop("L", "G")
    world.deliver("L", "F")
    world.deliver("F", "L")
    world.tick("L")
    assert acknowledged(results) == ["value"]
    world.inject("L", "F", old)  # the transport would drop it, but Raft must not rely on that
    world.kill("L")
    world.elect("F")
    world.pump()
    assert world.seen("F") == world.seen("G") == ["value"]


def test_large_entries_are_sent_whole() -> None:
    world = World("FL", batch=100)
    world.elect("L")
    values = ["z" * size for size in range(190, 330)]
    results = world.propose("L", *values)
    world.pump(rounds=30)
    assert acknowledged(results) == values
    assert world.seen("F") == values


def test_the_next_index_stays_within_the_log() -> None:
    world = World()
    world.elect("A")
    world.pump()
    wrong = msg.AppendAnswer(
        term=world["A"].core.term, round=0, ok=False, index=99, counts=True, full=False, digest=None
    )
    world.inject("B", "A", wrong)
    assert world["A"].core.followers["B"].next_index == world["A"].core.last().index + 1
    world.propose("A", "value")
    world.tick("A", dt=0.06)
    assert all(m.prev_index <= world["A"].core.last().index for m in world.in_flight("A", "B"))
    world.pump(rounds=2)
    assert world.seen("B") == ["value"]


def test_a_follower_with_a_longer_log_converges() -> None:
    """The follower's log is longer than the leader's, and the leader has nothing to add."""
    world = World()
    world.elect("A")
    world.pump()
    world.isolate("A")
    results = world.propose("A", *(f"lost-{n}" for n in range(9)))
    world.elect("B", "BC")
    world.pump("BC", rounds=2)
    for member in "BC":
        world.connect("A", member)
    world.pump(rounds=4)
    assert world.terms("A") == world.terms("B")
    assert world["A"].core.commit == world["B"].core.commit
    assert not acknowledged(results)


def test_rejections_of_pipelined_appends_converge() -> None:
    """The first append conflicts with A's entry; later ones start after the end of A's log."""
    world = World(batch=100)
    world.elect("A")
    world.pump(rounds=2)
    world.isolate("A")
    world.propose("A", "mine")
    world.elect("B", "BC")
    world.propose("B", *(f"value-{n:02}" for n in range(40)))
    world.pump("BC", rounds=4)
    world.heal("A")
    world.pump(rounds=4)
    assert world.terms("A") == world.terms("B")
    assert world.seen("A") == world.seen("B")


def test_a_commit_is_pushed_to_a_waiting_follower() -> None:
    world = World("FGL")
    world.elect("L")
    world.pump()
    results = world.propose("F", "value")
    world.exchange(rounds=6)  # no time passes
    assert acknowledged(results) == ["value"]


def test_a_pushed_commit_applies_only_to_matched_entries() -> None:
    world = World("FGL")
    world.elect("L")
    world.pump()
    before = world["F"].core.commit
    results = world.propose("F", "value")
    world.deliver("F", "L")
    world.tick("L")
    append = world.in_flight("L", "F")
    world.drop("L", "F")
    world.exchange("GL")
    pushed = [m for m in world.in_flight("L", "F") if isinstance(m, msg.Committed)]
    assert len(pushed) == 1
    world.drop("L", "F")
    world.inject("L", "F", pushed[0])  # the entry has not arrived yet
    assert world["F"].core.commit == before
    for message in append:
        world.inject("L", "F", message)
    world.inject("L", "F", pushed[0])
    world.tick("F")
    assert acknowledged(results) == ["value"]


@pytest.mark.parametrize("through", ["L", "F"])
def test_a_commit_takes_one_round_trip(through: str) -> None:
    """One forward, append, response and commit message suffice, without a heartbeat."""
    world = World("FGL")
    world.elect("L")
    world.pump()
    assert world["L"].core.role == LEADER
    results = world.propose(through, "value")
    steps = [("F", "L"), ("L", "F"), ("F", "L"), ("L", "F")]
    for a, b in steps if through == "F" else steps[1:3]:
        world.deliver(a, b)
        world.tick(b)
    assert acknowledged(results) == ["value"]
