"""Findings 1, 2, 3, 20, 21, 24: replication, on stock PySyncObj and on raftcoord."""

import pytest

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import LEADER
from tests.consensus.harness.lockstep import World, acknowledged
from tests.consensus.harness.stock import SUCCESS, stock


def test_finding_01_stock_stale_answer_commits_with_a_minority() -> None:
    with stock("CDEFL") as world:
        world.elect("L")
        world.put("L", "x", "y", "z")
        world.tick("L", dt=0.2)
        world.drop("L", "C", "D", "E")
        world.deliver("L", "F")  # F's answer of term 1 is slow
        world.campaign("C")
        for name in "DE":
            world.deliver("C", name)
            world.deliver(name, "C")
        for _ in range(6):  # C leads term 2 and overwrites x, y, z everywhere
            world.tick("C", dt=0.2)
            for name in "LFDE":
                world.deliver("C", name)
                world.deliver(name, "C")
        world.campaign("L")
        for name in "DE":
            world.deliver("L", name)
            world.deliver(name, "L")
        results = world.put("L", "mine")
        world.tick("L", dt=0.2)
        world.deliver("L", "D")
        world.deliver("D", "L")
        world.deliver("F", "L", 2)
        world.tick("L")
        assert results == [("mine", SUCCESS)]
        assert not world.holds("F", "mine"), "told SUCCESS, and held by two of five"
        world.kill("L")
        world.kill("D")
        world.elect("C")
        world.pump()
        assert "mine" not in world["C"].seen + world["E"].seen + world["F"].seen


def test_finding_01_a_stale_response_commits_nothing() -> None:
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


def test_finding_02_stock_a_resend_truncates_acknowledged_entries() -> None:
    values = [f"value-{n:02}" for n in range(20)]
    with stock("FGL", appendEntriesBatchSizeBytes=100) as world:
        world.elect("L")
        results = world.put("L", *values)
        world.tick("L", dt=0.2)
        world.drop("L", "G")
        world.deliver("L", "F")
        world.deliver("F", "L", 2)  # two responses, which move the next index back
        world.tick("L", dt=0.2)
        world.drop("L", "G")
        world.deliver("F", "L")
        world.tick("L")
        assert [error for _, error in results] == [SUCCESS] * 20
        world.deliver("L", "F", 1)
        world.kill("L")
        world.elect("F")
        world.pump()
        assert world["F"].seen != values, "acknowledged entries are lost"


def test_finding_02_a_resend_does_not_truncate() -> None:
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


def test_finding_02_the_next_index_never_falls_below_acknowledged_entries() -> None:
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


def test_finding_03_stock_a_message_of_the_old_socket_truncates() -> None:
    with stock("FGL") as world:
        world.elect("L")
        world.pump()
        world.tick("L", dt=0.2)
        world.drop("L", "G")
        old = world.links["L", "F"].popleft()  # the heartbeat stays in the old socket
        results = world.put("L", "value")
        world.tick("L", dt=0.2)
        world.drop("L", "G")
        world.deliver("L", "F")
        world.deliver("F", "L")
        world.tick("L")
        assert results == [("value", SUCCESS)]
        world.inject("L", "F", old)
        world.kill("L")
        world.elect("F")
        world.pump()
        assert world["F"].seen == world["G"].seen == []


def test_finding_03_a_message_from_an_old_socket_does_not_truncate() -> None:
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


def test_finding_20_large_entries_are_sent_whole() -> None:
    """Entries are never split. `test_transport` shows the library's defect."""
    world = World("FL", batch=100)
    world.elect("L")
    values = ["z" * size for size in range(190, 330)]
    results = world.propose("L", *values)
    world.pump(rounds=30)
    assert acknowledged(results) == values
    assert world.seen("F") == values


def test_finding_21_stock_sends_no_previous_index_for_ever() -> None:
    with stock() as world:
        world.elect("A")
        world.pump()
        world.field("A", "raftNextIndex")[next(iter(world["A"].otherNodes))] = 99
        for _ in range(20):
            world.tick("A", dt=0.2)
            sent = [*world.links["A", "B"], *world.links["A", "C"]]
            assert any(m["prevLogIdx"] is None for m in sent), "nothing can match it"
            for name in "BC":
                world.drop("A", name)


def test_finding_21_the_next_index_stays_within_the_log() -> None:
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


def test_finding_21_a_follower_with_a_longer_log_is_brought_back() -> None:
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


def test_finding_21_rejections_of_pipelined_appends_converge() -> None:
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


def test_finding_24_stock_a_follower_learns_of_a_commit_by_the_timer() -> None:
    with stock("FGL") as world:
        world.elect("L")
        world.pump()
        results = world.put("F", "value")
        world.deliver("F", "L")
        world.tick("L")
        world.tick("L", dt=0.11)
        for _ in range(20):  # no time passes
            for name in "FG":
                world.deliver("L", name)
                world.deliver(name, "L")
            world.tick()
        assert world["L"].seen == ["value"]
        assert not results
        world.tick("L", dt=0.11)
        world.deliver("L", "F")
        world.tick("F")
        assert results


def test_finding_24_a_commit_is_pushed_to_a_waiting_follower() -> None:
    world = World("FGL")
    world.elect("L")
    world.pump()
    results = world.propose("F", "value")
    world.exchange(rounds=6)  # no time passes
    assert acknowledged(results) == ["value"]


def test_finding_24_a_pushed_commit_counts_as_far_as_the_logs_match() -> None:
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
def test_finding_24_one_round_trip_is_enough(through: str) -> None:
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
