"""Diagnostics: missing leaders, stalled and rejected proposals, and tracing by mark."""

from typing import Any

import pytest

from raftcoord.consensus.raft.pending import Outcome, ProposalQueue
from raftcoord.consensus.stall_log import LeaderlessLog, StalledCommitLog
from tests.consensus.harness.lockstep import World

SLOW = 0.3


def logged_fields(caplog: pytest.LogCaptureFixture) -> list[dict[str, Any]]:
    return [vars(record)["about"] for record in caplog.records if hasattr(record, "about")]


def led_by_a(**core: Any) -> World:
    """Return a cluster led by A that uses payloads as request names."""
    world = World(slow=SLOW, name=bytes.decode, **core)
    world.elect("A")
    world.pump(rounds=2)
    return world


def mark(world: World, name: str, payload: bytes, called: str) -> list[Outcome]:
    """Propose a marked payload at a member."""
    outcomes: list[Outcome] = []
    world[name].proposals.propose(payload, outcomes.append, mark=called)
    world.tick(name)
    return outcomes


def test_a_leaderless_node_logs_its_disconnected_peers(caplog: pytest.LogCaptureFixture) -> None:
    world, leaderless = led_by_a(), LeaderlessLog()

    def logged_after(seconds: int) -> list[str]:
        caplog.clear()
        for _ in range(seconds * 10):
            world.tick("C", dt=0.1)
            leaderless.check(world["C"])
        return caplog.messages

    world.isolate("C")
    assert logged_after(4) == []
    (line,) = logged_after(4)
    assert line.startswith("C has found no leader for 5 s; not connected: A, B")
    assert logged_after(50) == []
    assert len(logged_after(20)) == 1
    world.heal("C")
    world.elect("B")
    assert world["C"].elections.leaderless() == 0


def test_a_stalled_commit_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    world, late = led_by_a(), StalledCommitLog(SLOW)
    world.propose("A", "first")
    world.exchange()
    late.check(world["A"])
    world.cut("A", "B")
    world.cut("A", "C")
    mark(world, "A", b"second", "orders-7 00-trace")
    world.propose("A", "third")
    for _ in range(5):
        late.check(world["A"])
        assert logged_fields(caplog) == []
        world.tick("A", dt=SLOW / 6)
    for _ in range(3):
        world.tick("A", dt=SLOW / 6)
        late.check(world["A"])
    (line,) = logged_fields(caplog)
    assert line.pop("seconds") == pytest.approx(SLOW, abs=SLOW / 3)
    assert line == {"entry": 4, "entries": 2, "missing_at": "B,C", "requests": "orders-7,third"}


@pytest.mark.parametrize("through", ["A", "B"])
def test_a_marked_proposal_is_followed_through_the_leader(through: str) -> None:
    carried: list[tuple[str, float, float, int]] = []
    world = led_by_a(carried=lambda *said: carried.append(said))
    outcomes = mark(world, through, b"one", "orders-7")
    world.propose(through, "two")
    world.now += 0.01
    world.exchange(rounds=6)
    assert [outcome.kind for outcome in outcomes] == ["applied"]
    ((called, appended, applied, entry),) = carried
    assert (called, entry) == ("orders-7", outcomes[0].index)
    assert 0 <= appended <= applied
    assert world["A"].proposals.marked == {}


def test_stepping_down_clears_the_marks() -> None:
    world = led_by_a(carried=lambda *said: pytest.fail("another leader got it through"))
    world.isolate("A")
    mark(world, "A", b"one", "orders-7")
    assert len(world["A"].proposals.marked) == 1
    world.elect("B", "BC")
    world.heal("A")
    world.pump()
    assert world["A"].proposals.marked == {}


def test_rejected_proposals_are_logged_with_their_request(caplog: pytest.LogCaptureFixture) -> None:
    world = led_by_a()
    world["A"].proposals.queue = ProposalQueue(limit=0)
    mark(world, "B", b"one", "orders-7")
    world.propose("B", "two")
    world.exchange()
    assert logged_fields(caplog) == [
        {"request": "orders-7", "reason": "overloaded"},
        {"request": "two", "reason": "overloaded"},
    ]
