"""A snapshot transfer neither commits unmatched entries nor loses acknowledged ones."""

import msgspec
import pytest

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft import snapshot_transfer
from raftcoord.consensus.raft.core import LEADER
from raftcoord.consensus.transport.peers import PeerNode
from tests.consensus.harness.lockstep import SNAPSHOTS, World, acknowledged, kinds


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Split even a small snapshot into several chunks."""
    monkeypatch.setattr(snapshot_transfer, "CHUNK", 64)


def behind(world: World, name: str = "A", *mine: str) -> list:
    """Isolate the leader `name`, then let B lead and take a snapshot that `name` lacks."""
    world.elect(name)
    world.pump(rounds=2)
    world.isolate(name)
    results = world.propose(name, *mine)
    world.elect("B", "BC")
    world.propose("B", *(f"b{n}" for n in range(20)))
    world.pump("BC", rounds=4)
    world["B"].snapshotter.take_snapshot()
    world.pump("BC", rounds=2)
    assert world["B"].core.log[0][1] > world[name].core.commit
    return results


def ship(world: World, a: str = "B", b: str = "A") -> list[msg.SnapshotChunk]:
    """Transfer the snapshot from `a` to `b` and return its chunks."""
    chunks: list[msg.SnapshotChunk] = []
    for _ in range(100):
        chunks += [m for m in world.in_flight(a, b) if isinstance(m, msg.SnapshotChunk)]
        world.deliver(a, b)
        world.tick(b)
        world.deliver(b, a)
        world.tick(a)
        if not world[a].snapshotter.sender.sends_to(b) and chunks:
            return chunks
        world.now += 0.01
    raise AssertionError("the snapshot did not arrive")


def test_a_follower_commits_nothing_during_a_transfer() -> None:
    world = World(trailing_entries=0)
    results = behind(world, "A", "mine")
    before = world["A"].core.commit
    world.heal("A")
    world.propose("B", "after")
    for _ in range(30):
        world.tick("B", dt=0.06)
        if world.deliver("B", "A", 1) and world.received("A"):
            break
        world.deliver("A", "B")
    assert world.received("A"), "a transfer is under way"
    for _ in range(3):  # heartbeats during the transfer
        world.tick("B", dt=0.06)
        beats = [m for m in world.in_flight("B", "A") if not isinstance(m, msg.SnapshotChunk)]
        for beat in beats:
            world.inject("B", "A", beat)
        world.inject(
            "B", "A", msg.Committed(term=world["B"].core.term, commit=world["B"].core.commit)
        )
        world.tick("A")
        assert world["A"].core.commit == before
        assert not results
    world.pump(rounds=10)
    assert kinds(results) == ["unknown"]
    assert world.seen("A") == world.seen("B")


def test_a_pushed_commit_skips_unmatched_entries() -> None:
    world = World()
    world.elect("A")
    world.pump(rounds=2)
    world.isolate("A")
    results = world.propose("A", "mine", "mine too")
    common = world["C"].core.last()
    world.elect("B", "BC")
    world.propose("B", "theirs", "theirs too")
    world.pump("BC", rounds=2)
    pushed = msg.Committed(term=world["B"].core.term, commit=world["B"].core.commit)
    world.inject("B", "A", pushed)
    assert world["A"].core.commit == common.index
    beat = msg.Append(
        term=world["B"].core.term,
        round=1,
        commit=common.index,
        prev_index=common.index,
        prev_term=common.term,
        entries=[],
    )
    world.inject("B", "A", beat)  # the logs match only up to here
    world.inject("B", "A", pushed)
    world.tick("A")
    assert world["A"].core.commit == common.index
    assert not results


def test_a_match_from_an_older_term_does_not_count() -> None:
    world = World("ABCDE")
    world.elect("C")
    world.pump(rounds=2)
    common = world["A"].core.commit
    world.propose("C", "lost", "lost too", "and this")
    world.deliver("C", "A")
    world.isolate("C")
    world.elect("B", "BDE")
    world.propose("B", "theirs", "theirs too")
    world.pump("BDE", rounds=2)
    assert common < world["B"].core.commit <= world["A"].core.last().index
    world.inject("B", "A", msg.Committed(term=world["B"].core.term, commit=world["B"].core.commit))
    world.tick("A")
    assert world["A"].core.commit == common
    assert world.seen("A") == []
    world.pump("ABDE", rounds=3)
    assert world.seen("A") == ["theirs", "theirs too"]


def test_a_duplicate_snapshot_keeps_acknowledged_entries() -> None:
    world = World(trailing_entries=0)
    behind(world)
    world.heal("A")
    chunks = ship(world)
    assert len(chunks) > 3
    world.isolate("C")
    results = world.propose("B", "new")
    world.pump("AB", rounds=2)
    assert acknowledged(results) == ["new"]
    written = world.disks["A"].operations
    for chunk in chunks:
        world.inject("B", "A", chunk)
    world.tick("A")
    assert world.disks["A"].operations == written
    assert world.holds("A", "new")
    assert world["A"].core.counters["installs"] == 1
    world.kill("B")
    world.heal("C")
    world.elect("A")
    world.pump(rounds=8)
    assert world.seen("A")[-1] == world.seen("C")[-1] == "new"


def test_matching_entries_after_the_snapshot_are_kept() -> None:
    """The follower has acknowledged entries beyond its commit index."""
    world = World("ABC", trailing_entries=0)
    world.elect("B")
    world.pump(rounds=2)
    world.cut("B", "C")
    results = world.propose("B", *(f"b{n}" for n in range(9)))
    later = world.propose("B", "later")  # in an append of its own, sent before any answer
    world.deliver("B", "A")
    world.deliver("A", "B", 1)
    world.tick("B")
    assert len(acknowledged(results)) == 9
    world["B"].snapshotter.take_snapshot()
    world.tick("B")
    world.deliver("A", "B")
    world.tick("B")
    assert acknowledged(later) == ["later"]
    world.drop("B", "A")  # A does not hear that anything is committed
    marker = world["B"].core.log.snapshot
    assert world["A"].core.commit < marker.index < world["A"].core.last().index
    world["B"].snapshotter.send_snapshot(PeerNode("A"))
    world.tick("B")
    ship(world)
    assert world["A"].core.counters["installs"] == 1
    assert world.holds("A", "later")
    world.kill("B")
    world.restart("A")
    world.elect("A")
    world.pump(rounds=4)
    assert world.seen("A")[-1] == world.seen("C")[-1] == "later"


@pytest.mark.parametrize("chunk", [64, 128 << 10])
@pytest.mark.parametrize("fault", ["damaged on its way", "no room", "the disk fails"])
def test_an_unloadable_snapshot_is_not_acknowledged(
    fault: str, chunk: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_transfer, "CHUNK", chunk)
    world = World(trailing_entries=0)
    behind(world, "A", *(f"mine-{n}" for n in range(60)))
    world.heal("A")
    world.isolate("C")
    results = world.propose("B", "alone")
    disk = world.disks["A"]
    if fault == "no room":
        disk.capacity = disk.used() + 100
    elif fault == "the disk fails":
        disk.hook = no_write_of_snapshots
    for _ in range(60):
        world.tick("A", "B", dt=0.05)
        world.deliver("A", "B")
        for message in world.in_flight("B", "A"):
            is_chunk = isinstance(message, msg.SnapshotChunk)
            if fault == "damaged on its way" and is_chunk and message.offset in (0, 64):
                data = message.data[:40] + bytes([message.data[40] ^ 4]) + message.data[41:]
                message = msgspec.structs.replace(message, data=data)  # noqa: PLW2901
            world.inject("B", "A", message)
        world.drop("B", "A")
        assert not results
        assert world["B"].core.followers["A"].match_index == 0
    assert world["A"].core.counters["installs"] == 0
    assert world["B"].core.role == LEADER, "it hears A, and that is all it hears"
    disk.capacity = disk.hook = None
    world.pump("AB", rounds=20)
    assert acknowledged(results) == ["alone"], "when it gets through it is tried again"
    assert world.seen("A") == world.seen("B")


def no_write_of_snapshots(number: int, operation: str, path: str, moment: str) -> None:
    if operation == "write" and path.startswith(SNAPSHOTS):
        raise OSError(5, "the disk fails", path)
