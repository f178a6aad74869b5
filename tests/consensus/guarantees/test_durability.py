"""A node acknowledges only synced entries. See also `test_journal`."""

import itertools

import pytest

from chaos.simulation.runtime.disk import Killed, kill_at
from raftcoord.consensus.raft.core import FOLLOWER, LEADER
from raftcoord.errors import DataDamaged
from tests.consensus.harness.lockstep import JOURNAL, SNAPSHOTS, World, acknowledged


def test_no_node_leads_after_all_lost_their_tail() -> None:
    """All three nodes lose their last batch, so none may lead or acknowledge."""
    world = World()
    world.elect("A")
    world.pump(rounds=2)
    results = world.propose("A", *(f"value-{n}" for n in range(9)))
    world.pump(rounds=2)
    assert len(acknowledged(results)) == 9
    for name in "ABC":
        world.kill(name)
        world.damage(name, "value-6")
    for name in "ABC":
        world.start(name)
        assert world[name].core.log.abstains
    for name in "ABCABC":
        world.campaign(name)
        world.exchange(rounds=6)
        assert world.leaders == ""
    world.isolate("A")
    results = world.propose("A", "alone")
    world.pump("A", rounds=10)
    assert not acknowledged(results)


def test_a_damaged_committed_entry_prevents_the_start() -> None:
    """The damaged entry is followed on disk by a commit record that covers it."""
    world = World()
    world.elect("A")
    world.propose("A", "first")
    world.pump(rounds=2)
    world.propose("A", "second")
    world.pump(rounds=2)
    world.kill("B")
    world.damage("B", "first")
    with pytest.raises(DataDamaged) as refused:
        world.start("B")
    assert refused.value.fields["file"].startswith(JOURNAL)
    assert refused.value.fields["offset"] > 0


def test_a_single_node_acknowledges_only_after_its_sync() -> None:
    world = World("A")
    world.elect("A")
    world.pump(rounds=2)
    world.members["A"].environment.hold()
    results = world.propose("A", "value")
    world.pump(rounds=30)
    assert not results
    assert world.seen("A") == []
    world.restart("A", power=True)
    world.elect("A")
    assert world.seen("A") == []
    world.members["A"].environment.hold()
    results = world.propose("A", "value")
    world.members["A"].environment.release()
    world.tick("A")
    assert acknowledged(results) == ["value"]
    world.restart("A", power=True)
    world.elect("A")
    world.tick("A")
    assert world.seen("A") == ["value"]


def test_a_leader_counts_itself_when_it_has_synced() -> None:
    """The leader sends before its own sync, but one follower's sync alone commits nothing."""
    world = World()
    world.elect("A")
    world.pump(rounds=2)
    world.isolate("C")
    world.members["A"].environment.hold()
    results = world.propose("A", "value")
    world.deliver("A", "B")
    world.deliver("B", "A")
    world.tick("A")
    end = world["A"].core.last().index
    assert world["A"].core.followers["B"].match_index == end, "B has it on its disk"
    assert world["A"].core.commit < end
    assert not results
    world.members["A"].environment.release()
    world.tick("A")
    assert world["A"].core.commit == end
    assert acknowledged(results) == ["value"]


def test_two_followers_that_synced_are_a_majority() -> None:
    world = World()
    world.elect("A")
    world.pump(rounds=2)
    world.members["A"].environment.hold()
    results = world.propose("A", "value")
    world.exchange()
    assert acknowledged(results) == ["value"]
    world.restart("A", power=True)
    world.elect("B")
    world.pump(rounds=3)
    assert world.seen("A") == world.seen("B") == ["value"]


def test_a_follower_acknowledges_when_it_has_synced() -> None:
    world = World()
    world.elect("A")
    world.pump(rounds=2)
    world.isolate("C")
    world.members["B"].environment.hold()
    results = world.propose("A", "value")
    world.deliver("A", "B")
    world.tick("B")
    assert world["B"].core.last() == world["A"].core.last()
    assert not world.in_flight("B", "A")
    world.restart("B", power=True)
    assert not world.holds("B", "value")
    assert not results
    world.pump("AB", rounds=2)
    assert acknowledged(results) == ["value"]


def test_one_sync_covers_all_buffered_entries() -> None:
    world = World()
    world.elect("A")
    world.pump(rounds=2)
    environment = world.members["A"].environment
    environment.hold()
    results = [outcome for n in range(50) for outcome in [world.propose("A", f"value-{n:02}")]]
    assert len(environment.held) == 1, "one job runs, and later entries are buffered"
    environment.release(1)
    assert len(environment.held) == 1
    environment.release(1)
    assert not environment.held
    world.pump(rounds=3)
    assert [acknowledged(outcomes) for outcomes in results] == [
        [f"value-{n:02}"] for n in range(50)
    ]


def test_a_failed_sync_is_not_retried() -> None:
    world = World()
    world.elect("A")
    world.pump(rounds=2)
    world.disks["A"].fail_next_sync = True
    with pytest.raises(OSError, match="Input/output error"):
        world.propose("A", "value")
    world.restart("A", power=True)
    assert world["A"].core.role == FOLLOWER
    world.elect("B")
    assert world["B"].core.role == LEADER


@pytest.mark.parametrize("power", [False, True])
def test_a_kill_during_compaction_loses_nothing(power: bool) -> None:
    """Kill the follower after each disk operation of the snapshot in turn."""
    for number in itertools.count(1):
        world = World("FGL", trailing_entries=0)
        world.elect("L")
        world.propose("L", *(f"v{n}" for n in range(8)))
        world.pump(rounds=3)
        world.cut("L", "G")
        results = world.propose("L", *(f"w{n}" for n in range(4)))
        world.tick("L")
        world.deliver("L", "F")
        world.deliver("F", "L")
        world.tick("L")
        assert len(acknowledged(results)) == 4
        disk = world.disks["F"]
        disk.hook = kill_at(disk.operations + number, "after")
        try:
            world["F"].snapshotter.take_snapshot()
            for _ in range(4):
                world.tick("F")
        except Killed:
            pass
        else:
            assert number > 6, "written, synced, renamed, folder synced, marked, forgotten"
            return
        world.restart("F", power=power)
        world.kill("L")
        world.elect("F")
        world.pump(rounds=3)
        assert (
            world.seen("F")
            == world.seen("G")
            == [
                *(f"v{n}" for n in range(8)),
                *(f"w{n}" for n in range(4)),
            ]
        )


def test_a_damaged_snapshot_prevents_the_start() -> None:
    world = World(trailing_entries=0)
    world.elect("A")
    world.propose("A", *map(str, range(10)))
    world.pump(rounds=2)
    world["A"].snapshotter.take_snapshot()
    world.pump(rounds=2)
    name = world["A"].core.log.snapshot.name
    world.kill("A")
    world.disks["A"].flip(f"{SNAPSHOTS}/{name}", 100)
    with pytest.raises(DataDamaged) as refused:
        world.start("A")
    assert refused.value.fields["file"] == f"{SNAPSHOTS}/{name}"
