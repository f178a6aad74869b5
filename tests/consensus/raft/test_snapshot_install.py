"""A snapshot is installed in slices, while the node keeps taking part in the cluster."""

import pytest

from raftcoord.consensus.raft import snapshot_transfer, snapshotter
from raftcoord.consensus.raft.core import FOLLOWER
from tests.consensus.harness.lockstep import World
from tests.consensus.raft.helpers import VALUES, arrives, behind, until_chunks


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Spread a state of sixty entries over thirty turns."""
    monkeypatch.setattr(snapshotter, "MAX_YIELDS", 1)


def begun(*, steps: int = 5) -> World:
    """Return a cluster in which C has received the snapshot and partly loaded it."""
    world = behind()
    for _ in range(200):
        if world.is_installing("C"):
            break
        world.pump(rounds=1)
    for _ in range(steps):
        world.tick("C")
    assert world.is_installing("C")
    assert world["C"].core.counters["installs"] == 0
    return world


def test_the_former_state_stays_until_the_new_one_is_whole() -> None:
    world = begun()
    turns = 0
    while world.is_installing("C"):
        assert world.seen("C") == []
        assert world["C"].core.applied < world["A"].core.log.snapshot.index
        world.tick("C")
        turns += 1
    assert turns > 10
    assert world.seen("C") == VALUES
    arrives(world)


def test_a_node_that_installs_hears_its_leader() -> None:
    world = begun()
    term = world["C"].core.term
    for _ in range(15):  # longer than the election timeout in total
        world.tick("A", dt=0.05)
        world.deliver("A", "C")
        world["C"].elections.elect()
        assert world["C"].core.role == FOLLOWER
        world.deliver("C", "A")
        world.exchange(rounds=1)
    assert world["C"].core.term == term
    assert world["A"].core.counters["elections"] == 1
    arrives(world)


@pytest.mark.parametrize("power", [False, True])
@pytest.mark.parametrize("steps", [0, 1, 15])
def test_killed_meanwhile_it_is_sent_the_snapshot_again(steps: int, power: bool) -> None:
    world = begun(steps=steps)
    world.restart("C", power=power)
    assert world["C"].core.applied == 0
    arrives(world)


def test_the_file_comes_again_after_a_lost_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_transfer, "CHUNK", 64)
    world = begun()
    world.connect("A", "C")
    until_chunks(world, 3)
    arrives(world)


def test_entries_that_come_from_another_leader_are_enough() -> None:
    """B has the whole log, and needs no snapshot to bring C up to date."""
    world = begun(steps=0)
    world.kill("A")
    world.elect("B")
    world.pump("BC", rounds=6)
    assert not world.is_installing("C")
    assert world["C"].core.counters["installs"] == 0
    assert world.seen("C") == VALUES
