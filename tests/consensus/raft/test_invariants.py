"""A node whose Raft state breaks an invariant stops instead of acting on it."""

import pytest

from raftcoord.consensus.raft.core import NO_OP
from raftcoord.consensus.raft.progress import DEFERRABLE, PROMPT
from tests.consensus.harness.scenarios import led_by_a


def test_a_follower_cannot_match_beyond_its_next_index() -> None:
    world = led_by_a()
    world["A"].core.followers["B"].match_index += 5
    with pytest.raises(AssertionError, match="Progress"):
        world.propose("A", "x")


@pytest.mark.parametrize(("pace", "awaited_index"), [(PROMPT, 0), (DEFERRABLE, 1)])
def test_a_follower_with_a_waiting_client_cannot_be_deferred(pace: str, awaited_index: int) -> None:
    follower = led_by_a()["A"].core.followers["B"]
    follower.pace, follower.awaited_index = pace, awaited_index
    with pytest.raises(AssertionError, match="follower"):
        follower.defer()


def test_a_commit_needs_the_copies_of_a_majority(monkeypatch: pytest.MonkeyPatch) -> None:
    world = led_by_a()
    world.propose("A", "x")
    world.tick("A")
    leader = world["A"]
    rule = "raftcoord.consensus.rules.replication.committed_index"
    monkeypatch.setattr(rule, lambda **_: leader.core.log.last_index)
    leader.replication._recount = True
    with pytest.raises(AssertionError, match="majority"):
        leader.replication.advance_commit()


@pytest.mark.parametrize("change", [-1, 1])
def test_an_entry_has_a_term_between_its_predecessors_and_the_nodes(change: int) -> None:
    core = led_by_a()["B"].core
    with pytest.raises(AssertionError, match="terms"):
        core.add_entry(NO_OP, core.log.last_index + 1, core.term + change)


def test_a_follower_cannot_start_leading() -> None:
    with pytest.raises(AssertionError, match="candidate"):
        led_by_a()["B"].core.start_leading()


def test_a_leader_cannot_truncate_its_log() -> None:
    world = led_by_a()
    world.propose("A", "x")
    world.tick("A")
    core = world["A"].core
    with pytest.raises(AssertionError, match="only appends"):
        core.truncate_log(core.log.last_index)


def test_each_turn_checks_the_positions_of_the_journal() -> None:
    world = led_by_a()
    core = world["B"].core
    core.required_sync = core.log.position + 1
    with pytest.raises(AssertionError, match="held messages"):
        world.tick("B")
