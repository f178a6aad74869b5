"""Leadership transfer (dissertation §3.10)."""

from collections import deque

import pytest

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import LEADER
from raftcoord.consensus.rules.membership import Member
from tests.consensus.harness.lockstep import acknowledged, kinds
from tests.consensus.harness.scenarios import (
    led_by_a,
    propose_and_settle,
)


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
        caught_up = world["A"].core.followers["C"].match_index == end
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


def test_section_3_10_a_failed_transfer_times_out() -> None:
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


def test_section_3_10_the_default_target_is_the_most_up_to_date_voter() -> None:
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


def test_section_3_10_only_the_leader_may_send_timeout_now() -> None:
    world = led_by_a()
    world.inject("B", "C", msg.TimeoutNow(term=1))
    world.tick("C")
    assert world["C"].core.term == 1
    world.inject("A", "C", msg.TimeoutNow(term=1))
    world.inject("A", "C", msg.Heartbeat(term=1, round=1))  # a later heartbeat has no effect
    world.tick("C")
    assert world["C"].core.term == 2
