"""Every proposal gets exactly one outcome: applied, refused (never executed) or unknown."""

import pytest

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import LEADER
from raftcoord.consensus.raft.pending import Outcome, ProposalQueue
from raftcoord.errors import NoLeader, OutcomeUnknown, Overloaded
from tests.consensus.harness.lockstep import World, acknowledged, kinds
from tests.consensus.harness.scenarios import led_by_a


@pytest.mark.parametrize("through", ["A", "B"])
def test_applied_with_the_machines_reply(through: str) -> None:
    world = led_by_a()
    results = world.propose(through, "one", "two")
    world.exchange(rounds=6)
    assert results == [
        Outcome("applied", 3, b"one", revision=3),
        Outcome("applied", 4, b"two", revision=4),
    ]


def test_refused_if_the_queue_is_full() -> None:
    world = led_by_a()
    world["A"].proposals.queue = ProposalQueue(limit=3)
    results: list[Outcome] = []
    for n in range(5):
        world["A"].proposals.propose(b"%d" % n, results.append)
    assert kinds(results) == ["refused"] * 2
    assert all(isinstance(outcome.error, Overloaded) for outcome in results)
    lets_go: list[Outcome] = []
    world["A"].proposals.propose(b"release", lets_go.append, priority=True)
    world.pump(rounds=2)
    assert acknowledged(lets_go) == ["release"], "priority commands have their own queue"
    assert world.seen("B") == ["release", "0", "1", "2"]


def test_refused_if_the_leaders_queue_is_full() -> None:
    world = led_by_a()
    world["A"].proposals.queue = ProposalQueue(limit=3)
    results = world.propose("B", *map(str, range(5)))
    world.exchange(rounds=6)
    assert sorted(kinds(results)) == ["applied"] * 3 + ["refused"] * 2
    assert all(isinstance(o.error, Overloaded) for o in results if o.kind == "refused")
    assert world.seen("A") == ["0", "1", "2"]


def test_refused_if_too_much_is_appended_and_not_committed() -> None:
    world = led_by_a(backlog=3)
    world.isolate("A")
    results = world.propose("A", *map(str, range(5)))
    assert kinds(results) == ["refused"] * 2
    assert all(isinstance(outcome.error, Overloaded) for outcome in results)


def test_the_backlog_counts_bytes_and_reserves_some_for_priority_commands() -> None:
    world = led_by_a(backlog_bytes=1_000)
    outcomes = world.propose("A", "a" * 600, "b" * 600, "c")
    assert [type(outcome.error) for outcome in outcomes] == [Overloaded]
    world["A"].proposals.propose(b"release", outcomes.append, priority=True)
    world.tick("A")
    world.exchange()
    assert acknowledged(outcomes) == ["a" * 600, "b" * 600, "release"]
    later = world.propose("A", "d")
    world.exchange()
    assert acknowledged(later) == ["d"]


def test_refused_if_no_leader_is_known() -> None:
    world = World()
    results = world.propose("A", "value")
    assert kinds(results) == ["refused"]
    assert isinstance(results[0].error, NoLeader)


def test_refused_by_a_deposed_leader() -> None:
    world = led_by_a()
    results = world.propose("B", "value")
    world.deliver("B", "A")  # queued there, and not appended yet
    world["A"].elections.follow(world["A"].core.term, None)
    world.tick("A")
    world.deliver("A", "B")
    assert kinds(results) == ["refused"]
    results = world.propose("B", "value")
    world.exchange()
    assert kinds(results) == ["refused"]
    assert isinstance(results[0].error, NoLeader)


def test_nothing_is_appended_before_a_leaders_first_entry_is_applied() -> None:
    world = World()
    results: list[Outcome] = []
    world.campaign("A")
    for _ in range(2):
        world.deliver("A", "B")
        world.deliver("B", "A")
    assert world["A"].core.role == LEADER
    world["A"].proposals.propose(b"value", results.append)
    world.tick("A")
    assert world["A"].core.last().index == world["A"].core.noop_index
    world.pump(rounds=2)
    assert acknowledged(results) == ["value"]


def test_refused_if_another_terms_entry_was_applied_at_its_index() -> None:
    """The forwarded entry never left the leader that appended it."""
    world = led_by_a()
    results = world.propose("B", "value")
    world.deliver("B", "A")
    world.tick("A")
    [answer] = [m for m in world.in_flight("A", "B") if isinstance(m, msg.ForwardAnswer)]
    world.inject("A", "B", answer)
    world.isolate("A")
    world.elect("C", "BC")
    other = world.propose("C", "other")
    world.pump("BC", rounds=2)
    assert world["C"].core.entry_at(answer.index) is not None
    assert acknowledged(other) == ["other"]
    assert kinds(results) == ["refused"], "it can never be committed any more"
    world.heal("A")
    world.pump(rounds=4)
    assert [world.seen(name) for name in "ABC"] == [["other"]] * 3
    assert kinds(results) == ["refused"]


def test_refused_if_a_later_term_began_before_its_index() -> None:
    world = led_by_a()
    results = world.propose("B", "one", "two", "three")
    world.deliver("B", "A")
    world.tick("A")
    for answer in world.in_flight("A", "B"):
        if isinstance(answer, msg.ForwardAnswer):
            world.inject("A", "B", answer)
    world.isolate("A")
    world.elect("C", "BC")
    world.pump("BC", rounds=2)
    assert kinds(results) == ["refused"] * 3, "though the log is not that long yet"


def test_unknown_if_the_leader_changes_before_it_answered() -> None:
    world = led_by_a()
    results = world.propose("B", "value")
    world.deliver("B", "A")
    world.tick("A")
    world.deliver("A", "C")  # it is in C's log
    world.isolate("A")
    world.elect("C", "BC")
    assert kinds(results) == ["unknown"]
    assert isinstance(results[0].error, OutcomeUnknown)
    world.pump("BC", rounds=2)
    assert world.seen("B") == ["value"], "so it was right not to say refused"
    assert kinds(results) == ["unknown"]


def test_unknown_if_the_entry_is_cut_here() -> None:
    world = led_by_a()
    world.isolate("A")
    results = world.propose("A", "value")
    world.elect("B", "BC")
    world.heal("A")
    world.exchange(rounds=4)
    world.pump(rounds=3)
    assert kinds(results) == ["unknown"]
    assert not world.holds("A", "value")


def test_applied_though_leadership_was_lost_meanwhile() -> None:
    world = led_by_a()
    results = world.propose("A", "value")
    world.deliver("A", "B")
    world.isolate("A")
    world.pump("A", rounds=15)
    assert world.leaders == ""
    assert not results
    world.elect("B", "BC")
    world.heal("A")
    world.pump(rounds=3)
    assert acknowledged(results) == ["value"]


def test_unknown_if_the_leader_is_silent() -> None:
    world = led_by_a()
    results = world.propose("B", "value")
    world.drop("B", "A")  # lost silently
    world.pump(rounds=int(world.settings.forward_timeout / 0.06) - 1)
    assert not results
    world.pump(rounds=3)
    assert kinds(results) == ["unknown"]
    assert world.leaders == "A"


def test_a_late_response_after_unknown_is_ignored() -> None:
    world = led_by_a()
    results = world.propose("B", "value")
    world.deliver("B", "A")
    world.connect("A", "B")
    assert kinds(results) == ["unknown"]
    world.pump(rounds=3)
    assert world.seen("B") == ["value"]
    assert kinds(results) == ["unknown"]
    assert not any(world["B"].proposals.backlog().values())
