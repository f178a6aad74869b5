"""The journal keeps synced records through a crash, and rejects damaged ones."""

import os
from random import Random

import pytest

from chaos.simulation.runtime.disk import kill_at
from raftcoord.consensus.storage import records
from raftcoord.consensus.storage.records import Kind
from raftcoord.consensus.storage.snapshots import SnapshotMeta, Snapshots
from raftcoord.errors import DataDamaged
from tests.consensus.harness.journal_world import CLUSTER, FOLDER, NODE, NothingKept, World, killed

FILE = f"{FOLDER}/journal-00000001.log"


def test_a_kill_between_snapshot_and_compaction_keeps_synced_entries() -> None:
    steps = [("add", 12, 200), ("commit", 6), ("sync",), ("mark",), ("sync",), ("forget",)]
    world = World()
    world.create()
    first = world.disk.operations + 1
    world.run(steps)
    for number in range(first, world.disk.operations + 1):
        world = World()
        world.create()
        world.disk.hook = kill_at(number, "after")
        killed(lambda w=world: w.run(steps))
        synced = world.journal.synced_index
        world.crash(NothingKept())
        assert world.open()[-1][1] >= synced
        world.check()


def test_a_kill_during_compaction_keeps_later_entries() -> None:
    before = [("add", 30, 200), ("commit", 2), ("sync",), ("mark",), ("sync",)]
    world = World()
    world.create()
    world.run(before)
    first = world.disk.operations + 1
    world.forget(2)
    last = world.disk.operations
    assert last - first >= 2  # two files and the folder
    for number in range(first, last + 1):
        for cut in (None, NothingKept(), Random(1)):
            world = World()
            world.create()
            world.run(before)
            kept = world.journal[:]
            world.disk.hook = kill_at(number, "after")
            killed(lambda w=world: w.forget(2))
            world.crash(cut)
            world.open()
            assert world.journal[-5:] == kept[-5:]
            world.check()


def test_pysyncobj_cannot_rewrite_the_journal() -> None:
    world = World()
    world.create()
    with pytest.raises(RuntimeError):
        world.journal.clear()
    with pytest.raises(RuntimeError):
        world.journal.deleteEntriesTo(1)


@pytest.mark.parametrize("cut", [None, NothingKept(), Random(5)])
def test_a_synced_vote_survives_a_crash(cut: Random | None) -> None:
    world = World()
    world.create()
    world.run([("vote", "n3"), ("sync",)])
    world.crash(cut)
    journal = world.open()
    assert (journal.getCurrentTerm(), journal.getVotedForNodeId()) == (1, "n3")


def test_a_torn_vote_is_rejected() -> None:
    world = World()
    world.create()
    offset = world.journal._offset + records.SYNCED_SIZE
    world.run([("vote", "n3"), ("sync",)])
    world.crash()
    for at in range(offset, offset + records.OVERHEAD):
        world.disk.flip(FILE, at)
        with pytest.raises(DataDamaged) as refused:
            world.open()
        assert refused.value.fields == {"file": FILE, "offset": offset}
        world.disk.flip(FILE, at)
    assert world.open().getVotedForNodeId() == "n3"


def test_a_commit_beyond_the_log_is_rejected() -> None:
    world = World()
    world.create()
    world.run([("add", 3), ("sync",)])
    offset, seed = world.journal._offset, records.seed(CLUSTER, NODE, 1)
    world.crash()
    file = world.disk.open(FILE)
    file.seek(offset)
    file.write(records.encode(Kind.COMMIT, records.number(9), offset, seed))
    with pytest.raises(DataDamaged) as refused:
        world.open()
    assert refused.value.fields == {"file": FILE, "offset": offset}


def test_a_commit_beyond_the_log_is_not_written() -> None:
    world = World()
    world.create()
    world.run([("add", 3)])
    with pytest.raises(AssertionError):
        world.journal.setRaftCommitIndex(4)
    world.journal.setRaftCommitIndex(3)
    with pytest.raises(AssertionError):
        world.journal.deleteEntriesFrom(3)


def test_a_flipped_bit_anywhere_is_rejected() -> None:
    world = World(4096)
    world.create()
    world.run([("add", 3), ("vote",), ("commit",), ("sync",)])
    end = world.journal._offset - records.SYNCED_SIZE
    world.crash()
    rng = Random(11)
    for at in range(end):
        bit = rng.randrange(8)
        world.disk.flip(FILE, at, bit)
        with pytest.raises(DataDamaged) as refused:
            world.open()
        assert refused.value.fields["file"] == FILE
        assert refused.value.fields["offset"] <= at
        world.disk.flip(FILE, at, bit)
    world.open()
    world.check()


def test_a_damaged_snapshot_is_rejected() -> None:
    world = World()
    snapshots = Snapshots(world.environment, "data/snapshots", cluster=CLUSTER)
    meta = SnapshotMeta(CLUSTER, 9, 2, b"members", 1234)
    marker = snapshots.write(meta, [os.urandom(40) for _ in range(3)])
    path = f"data/snapshots/{marker.name}"
    for at in range(marker.size):
        world.disk.flip(path, at, at % 8)
        with pytest.raises(DataDamaged) as refused:
            for _ in snapshots.load(marker)[1]:
                pass
        assert refused.value.fields["file"] == path
        assert refused.value.fields["offset"] <= at
        world.disk.flip(path, at, at % 8)
    found, chunks = snapshots.load(marker)
    assert found == meta
    assert len(list(chunks)) == 3
