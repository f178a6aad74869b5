"""Taking and transferring snapshots in a cluster (Raft paper §7)."""

import itertools
from collections.abc import Callable

import msgspec
import pytest

from chaos.simulation.runtime.disk import Killed, kill_at
from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft import snapshot_transfer, snapshotter
from tests.consensus.harness.fakes import Applied
from tests.consensus.harness.lockstep import SNAPSHOTS, Log, World, acknowledged, kinds
from tests.consensus.raft.helpers import VALUES, arrives, behind, until_chunks


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Split even a small snapshot into several windows of chunks."""
    monkeypatch.setattr(snapshot_transfer, "CHUNK", 64)


def chunks(world: World) -> list[msg.SnapshotChunk]:
    """Return the chunks in flight to C."""
    return [m for m in world.in_flight("A", "C") if isinstance(m, msg.SnapshotChunk)]


def test_section_7_a_follower_that_misses_the_logs_front_gets_a_snapshot() -> None:
    world = behind()
    sent: list[msg.SnapshotChunk] = []
    for _ in range(60):
        world.tick("A", dt=0.005)
        sent += chunks(world)
        assert len(chunks(world)) <= snapshot_transfer.WINDOW, "bounded"
        world.exchange(rounds=1)
    assert [chunk.offset for chunk in sent] == list(range(0, sent[0].size, 64))
    assert all(len(chunk.data) <= 64 for chunk in sent)
    arrives(world)
    assert world.members["C"].host.installs == 1


@pytest.mark.parametrize("restarts", [False, True])
def test_a_snapshot_keeps_the_time_of_its_last_entry(restarts: bool) -> None:
    world = World(trailing_entries=0)
    world.elect("A")
    world.pump(rounds=2)
    world.isolate("C")
    world.pump("AB", rounds=40)
    world.propose("A", *VALUES)
    world.pump("AB", rounds=4)
    written = world.members["A"].machine.clock
    world.members["A"].machine.clock -= 1_000  # as after a priority command
    world["A"].snapshotter.take_snapshot()
    world.pump("AB", rounds=2)
    world.heal("C")
    world.pump(rounds=20)
    assert world.members["C"].host.installs == 1
    world.kill("A")
    if restarts:
        world.restart("C")
    assert world["C"].core.applied_time == written
    world.elect("C", "BC")
    world.pump("BC", rounds=2)
    assert world["C"].proposals.leader_time() >= written


@pytest.mark.parametrize("at", [0, 1, 2, 5, 6, 9])
def test_a_connection_lost_in_the_middle_starts_it_again(at: int) -> None:
    world = behind()
    until_chunks(world, at)
    world.connect("A", "C")
    arrives(world)


@pytest.mark.parametrize("at", [1, 5])
def test_a_receiver_that_is_killed_in_the_middle_starts_again(at: int) -> None:
    world = behind()
    until_chunks(world, at)
    world.restart("C", power=True)
    arrives(world)


@pytest.mark.parametrize("at", [1, 5])
def test_a_leader_that_is_killed_in_the_middle_is_followed_by_another_with_a_file(at: int) -> None:
    """B's own snapshot is the same file, or it still has the entries."""
    world = behind()
    world["B"].snapshotter.take_snapshot()
    until_chunks(world, at)
    world.kill("A")
    world.elect("B")
    world.start("A")
    arrives(world)


def test_an_older_leaders_chunk_is_refused() -> None:
    world = behind()
    until_chunks(world, 2)
    world.tick("A", dt=0.01)
    old = chunks(world)
    assert old
    world["C"].elections.follow(world["A"].core.term + 1, None)  # as if B had campaigned
    expected = world.received("C")
    assert old[0].offset == expected
    for chunk in old:
        world.inject("A", "C", chunk)
    assert world.received("C") == expected
    assert world["C"].core.leader is None


def damage(position: int) -> Callable[[msg.SnapshotChunk], msg.SnapshotChunk]:
    """Flip a bit of the chunk that covers a position of the file."""

    def damaged(chunk: msg.SnapshotChunk) -> msg.SnapshotChunk:
        at = position - chunk.offset
        if not 0 <= at < len(chunk.data):
            return chunk
        data = chunk.data[:at] + bytes([chunk.data[at] ^ 16]) + chunk.data[at + 1 :]
        return msgspec.structs.replace(chunk, data=data)

    return damaged


@pytest.mark.parametrize("position", [3, 20, 100, 400, 830])
def test_a_damaged_transfer_is_not_confirmed(position: int) -> None:
    world = behind()
    change = damage(position)
    for _ in range(40):
        world.tick("A", dt=0.05)
        world.deliver("A", "B")
        world.deliver("B", "A")
        for message in world.in_flight("A", "C"):
            is_chunk = isinstance(message, msg.SnapshotChunk)
            world.inject("A", "C", change(message) if is_chunk else message)
        world.drop("A", "C")
        world.tick("C")
        answers = world.in_flight("C", "A")
        assert not [m for m in answers if isinstance(m, msg.SnapshotAnswer) and m.done]
        world.deliver("C", "A")
    assert world["C"].core.applied == world["C"].core.commit
    assert world.seen("C") == []
    assert world["A"].core.followers["C"].match_index == 0
    arrives(world)


@pytest.mark.parametrize("power", [False, True])
def test_killed_after_every_operation_of_an_install(power: bool) -> None:
    """C catches up whether it dies while receiving, syncing, renaming, marking or truncating."""
    for number in itertools.count(1):
        world = behind()
        until_chunks(world, 12)
        disk = world.disks["C"]
        disk.hook = kill_at(disk.operations + number, "after")
        try:
            world.pump(rounds=4)
        except Killed:
            pass
        else:
            assert number > 6
            return
        world.restart("C", power=power)
        assert world["C"].core.applied in (0, world["A"].core.log.snapshot.index)
        arrives(world, installs=int(world["C"].core.applied == 0))


def test_callers_of_entries_that_a_snapshot_covers_are_answered() -> None:
    world = World(trailing_entries=0)
    world.elect("C")
    world.pump(rounds=2)
    world.isolate("C")
    covered = world.propose("C", "mine", "mine too")
    world.elect("A", "AB")
    world.propose("A", *VALUES)
    world.pump("AB", rounds=4)
    world["A"].snapshotter.take_snapshot()
    world.pump("AB", rounds=2)
    world.heal("C")
    world.pump(rounds=20)
    assert kinds(covered) == ["unknown", "unknown"]
    assert world.seen("C") == VALUES


def test_a_read_that_waits_is_served_by_a_snapshot() -> None:
    world = behind()
    world.pump(rounds=1)
    read = world.read("C")
    world.pump(rounds=20)
    assert read == [world["A"].core.log.snapshot.index]


def test_trailing_entries_avoid_a_transfer() -> None:
    world = World(trailing_entries=100)
    world.elect("A")
    world.pump(rounds=2)
    world.isolate("C")
    world.propose("A", *VALUES)
    world.pump("AB", rounds=4)
    world["A"].snapshotter.take_snapshot()
    world.pump("AB", rounds=2)
    assert world["A"].core.log.snapshot is not None
    world.heal("C")
    arrives(world, installs=0)


def test_log_growth_triggers_a_snapshot() -> None:
    world = World("A", snapshot_bytes=2_000, segment=1 << 12, trailing_entries=2)
    world.elect("A")
    for n in range(120):
        world.propose("A", f"{n:03}" + "x" * 100)
        world.tick("A")
    taken = world["A"].core.counters["snapshots"]
    assert taken == 3, "after 2,000 bytes, then after the size of the last snapshot"
    snapshots = [n for n in world.disks["A"].list(SNAPSHOTS) if n.endswith(".snap")]
    assert len(snapshots) == 1, "older ones are removed"
    assert world["A"].core.log[0][1] >= world["A"].core.log.snapshot.index - 2
    seen = world.seen("A")
    world.restart("A")
    world.elect("A")
    world.tick("A")
    assert world.seen("A") == seen


def test_a_failed_snapshot_is_retried_later() -> None:
    world = World("A", trailing_entries=0)
    world.elect("A")
    world.propose("A", *VALUES)
    world.tick("A")
    disk = world.disks["A"]
    disk.capacity = disk.used() + 10
    world["A"].snapshotter.take_snapshot()
    assert world["A"].core.log.snapshot is None
    assert disk.list(SNAPSHOTS) == [], "nothing is left of it"
    disk.capacity = None
    world["A"].snapshotter.take_snapshot()
    assert world["A"].core.log.snapshot is None, "not at once again"
    world.tick("A", dt=6.0)
    world["A"].snapshotter.take_snapshot()
    world.tick("A")
    assert world["A"].core.log.snapshot is not None
    results = world.propose("A", "later")
    world.tick("A")
    assert acknowledged(results) == ["later"]


def test_many_small_entries_are_a_reason_for_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    """A restart replays all of them, however small they are."""
    monkeypatch.setattr(snapshotter, "MAX_REPLAY_COMMANDS", 50)
    world = World()
    world.elect("A")
    world.propose("A", *VALUES[:40])
    world.pump(rounds=3)
    assert world["A"].core.log.snapshot is None
    world.propose("A", *VALUES[40:])
    world.pump(rounds=3)
    assert world["A"].core.log.snapshot is not None


class SlowLog(Log):
    """Machine that takes 30 ms of the world's time for each entry."""

    world: World

    def apply(self, index: int, term: int, time: int, payload: bytes) -> Applied:
        if payload:
            self.world.now += 0.03
        return super().apply(index, term, time, payload)


def slow_world(**settings: int) -> World:
    world = World("A", machine=SlowLog, **settings)
    SlowLog.world = world
    world.elect("A")
    return world


def test_entries_that_took_long_to_apply_are_a_reason_for_a_snapshot() -> None:
    """A restart applies them again."""
    world, taken = slow_world(), []
    for part in (VALUES[:30], VALUES[30:]):  # 0.9 s each
        world.propose("A", *part)
        for _ in part:
            world.tick("A")
        taken.append(world["A"].core.counters["snapshots"])
    assert taken == [0, 1]


def test_a_slow_snapshot_postpones_the_next_one() -> None:
    world, taken = slow_world(), []
    environment = world.members["A"].environment
    environment.hold("fork")
    world["A"].snapshotter.take_snapshot()
    world.tick("A", dt=1.0)
    environment.release()
    for _ in range(2):  # 1.8 s each
        world.propose("A", *VALUES)
        for _ in VALUES:
            world.tick("A")
        taken.append(world["A"].core.counters["snapshots"])
    assert taken == [1, 2]


def test_a_turn_stops_applying_when_it_took_long() -> None:
    """Otherwise a node that replays its log misses the heartbeats of its leader."""
    world = slow_world()
    world.propose("A", *VALUES[:4])
    seen = []
    for _ in range(6):
        world.tick("A")
        seen.append(len(world.seen("A")))
    assert seen[-1] == 4
    assert max(after - before for before, after in itertools.pairwise(seen)) == 1


def test_a_members_own_snapshot_gives_way_to_a_newer_one_of_the_leaders() -> None:
    """C installs the leader's snapshot while its own snapshot child is still running."""
    world = behind()
    environment = world.members["C"].environment
    environment.hold("fork")
    world["C"].snapshotter.take_snapshot()
    world.pump(rounds=20)
    newest = world["C"].core.log.snapshot
    assert newest.index > 2
    environment.release()
    world.tick("C")
    assert world["C"].core.log.snapshot == newest
    world.restart("C")
    assert world.seen("C") == VALUES


def test_an_install_is_confirmed_only_when_durable() -> None:
    world = behind()
    until_chunks(world, 12)
    environment = world.members["C"].environment
    environment.hold("journal")
    for _ in range(5):
        world.tick("A", dt=0.01)
        world.deliver("A", "C")
        world.tick("C")
        answers = [m for m in world.in_flight("C", "A") if isinstance(m, msg.SnapshotAnswer)]
        assert not any(answer.done for answer in answers)
        world.deliver("C", "A")
    assert world["C"].core.counters["installs"] == 1
    environment.release()
    answers = [m for m in world.in_flight("C", "A") if isinstance(m, msg.SnapshotAnswer)]
    assert any(answer.done for answer in answers)
