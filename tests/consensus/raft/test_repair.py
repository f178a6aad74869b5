"""A running member finds its damaged files, and replaces them from memory."""

import errno
import logging
import os
from collections.abc import Callable
from functools import partial
from itertools import count, product
from pathlib import Path
from random import Random
from typing import NoReturn

import pytest

from chaos.simulation.runtime.disk import Killed, Moment, SimDisk, SimFile, kill_at
from raftcoord.consensus.node import PERIOD
from raftcoord.consensus.raft import snapshot_transfer
from raftcoord.consensus.storage import verification
from raftcoord.consensus.storage.records import SnapshotMarker
from raftcoord.errors import DataDamaged
from tests.consensus.harness.journal_world import NothingKept, killed
from tests.consensus.harness.lockstep import JOURNAL, SNAPSHOTS, World, acknowledged
from tests.consensus.harness.periods import periods, retry
from tests.consensus.raft.helpers import VALUES, arrives, behind
from tests.released import V0_4_0, output_of, released_build

UNCOMMITTED = ["pending-1", "pending-2"]
MOMENTS: tuple[Moment, ...] = ("before", "middle", "after")


def cluster(*, applied_since_snapshot: bool = True) -> World:
    """Return a cluster whose follower B has a vote, a snapshot and uncommitted entries."""
    world = World(segment=2048)
    world.elect("A")
    world.propose("A", *VALUES[:50])
    world.pump()
    if applied_since_snapshot:
        world["B"].snapshotter.take_snapshot()
    world.propose("A", *VALUES[50:])
    world.pump()
    if not applied_since_snapshot:
        world["B"].snapshotter.take_snapshot()
    world.pump()
    world.propose("A", *UNCOMMITTED)
    world.deliver("A", "B")
    world.isolate("B")
    world.tick("B")
    assert world["B"].core.commit == world["B"].core.log.last_index - len(UNCOMMITTED)
    return world


def next_pass(world: World, name: str = "B") -> None:
    world.now += verification.PAUSE
    periods(world, name=name)


def marker_of(world: World, name: str = "B") -> SnapshotMarker:
    marker = world[name].core.log.snapshot
    assert marker is not None
    return marker


def snapshot(world: World, name: str = "B") -> tuple[str, int]:
    """Return the path of a member's snapshot, and an offset in it."""
    marker = marker_of(world, name)
    return f"{SNAPSHOTS}/{marker.name}", marker.size // 2


def record(world: World, payload: str) -> tuple[str, int]:
    """Return the path and the offset of a payload in B's journal."""
    disk = world.disks["B"]
    paths = [f"{JOURNAL}/{name}" for name in disk.list(JOURNAL)]
    return next(
        (path, at) for path in paths if (at := disk.content(path).find(payload.encode())) > 0
    )


PLACES: dict[str, Callable[[World], tuple[str, int]]] = {
    "snapshot": snapshot,
    "header": lambda world: (record(world, UNCOMMITTED[0])[0], 20),
    "old entry": partial(record, payload=VALUES[0]),
    "last record": partial(record, payload=UNCOMMITTED[-1]),
}
each_place = pytest.mark.parametrize("place", PLACES)


def state(world: World) -> object:
    """Return all that B must not lose."""
    world.tick("B")
    core = world["B"].core
    pending = [world.holds("B", payload) for payload in UNCOMMITTED]
    return core.term, core.voted_for, core.last(), pending, core.log.abstains, core.log.incarnation


def restarts_unchanged(world: World) -> None:
    before = state(world)
    assert not world["B"].repair.damaged
    world.restart("B", power=True)
    assert state(world) == before
    assert world.seen("B") == VALUES


@each_place
@pytest.mark.parametrize("applied_since_snapshot", [True, False])
def test_flipped_bit_is_found_and_replaced_without_a_leader(
    place: str, applied_since_snapshot: bool, caplog: pytest.LogCaptureFixture
) -> None:
    world = cluster(applied_since_snapshot=applied_since_snapshot)
    path, offset = PLACES[place](world)
    world.disks["B"].flip(path, offset)
    next_pass(world)
    assert not world.disks["B"].exists(path)
    assert world["B"].repair.last_replaced == path
    assert [line.levelno for line in caplog.records if path in line.getMessage()] == [
        logging.ERROR,
        logging.WARNING,
    ]
    next_pass(world)
    assert world["B"].core.counters["damaged_files"] == 1
    restarts_unchanged(world)


@pytest.mark.slow
@each_place
@pytest.mark.parametrize("applied_since_snapshot", [True, False])
def test_crash_at_each_write_of_a_repair_does_no_harm(
    place: str, applied_since_snapshot: bool
) -> None:
    for number in count(1):
        kills = [
            crash_during_repair(
                cluster(applied_since_snapshot=applied_since_snapshot), place, number, moment, rng
            )
            for moment, rng in product(MOMENTS[1:], (None, NothingKept(), Random(number)))
        ]
        if not any(kills):
            break
    assert number > 5


def crash_during_repair(
    world: World, place: str, number: int, moment: Moment, rng: Random | None
) -> bool:
    """Kill B at an operation, or with `rng` cut its power. Return whether the repair had it."""
    before, disk = state(world), world.disks["B"]
    path, offset = PLACES[place](world)
    disk.flip(path, offset)
    # Equal states may have different bytes.
    world.members["B"].machine.clock += 1
    disk.hook = kill_at(disk.operations + number, moment)
    if not killed(lambda: next_pass(world)):
        return False
    disk.crash(rng, power=rng is not None)
    world.kill("B")
    if place == "last record":  # it could start before, without that record
        world.start("B")
        assert world["B"].core.log.abstains or state(world) == before
        assert world.holds("B", UNCOMMITTED[0])
        return True
    try:
        world.start("B")
    except DataDamaged as refusal:
        assert refusal.fields["file"] == path  # noqa: PT017  # only some crashes lead here
        disk.flip(path, offset)  # nothing else may be missing
        world.start("B")
    assert state(world) == before
    assert set(VALUES[50:]) <= {
        it for it in VALUES if it in world.seen("B") or world.holds("B", it)
    }
    return True


def test_replacement_is_durable_before_a_restarted_member_writes_to_it() -> None:
    """A full disk has no spare file, whose allocation would sync the folder."""
    world = cluster()
    disk = world.disks["B"]
    disk.flip(*record(world, VALUES[0]))

    def kill_after_rename(_: int, operation: str, path: str, moment: Moment) -> None:
        if (operation, moment) == ("rename", "after") and path.startswith(JOURNAL):
            raise Killed

    disk.hook = kill_after_rename
    assert killed(lambda: next_pass(world))
    world.kill("B")
    disk.capacity = 0
    world.start("B")
    restarts_unchanged(world)


@pytest.mark.parametrize("folder", [JOURNAL, SNAPSHOTS])
@pytest.mark.parametrize("with_folder", [False, True])
def test_deleted_files_are_replaced(folder: str, with_folder: bool) -> None:
    world = cluster()
    for name in world.disks["B"].list(folder):
        world.disks["B"].remove(f"{folder}/{name}")
    if with_folder:
        world.disks["B"].delete(folder)
    next_pass(world)
    restarts_unchanged(world)


@each_place
def test_page_cache_hides_no_damage(place: str) -> None:
    world = cluster()
    world.disks["B"].flip(*PLACES[place](world), hidden=True)
    next_pass(world)
    assert world["B"].repair.last_replaced
    restarts_unchanged(world)


def test_shortened_journal_file_is_replaced() -> None:
    world = cluster()
    world.disks["B"].open(record(world, UNCOMMITTED[-1])[0]).truncate(2047)
    next_pass(world)
    restarts_unchanged(world)


def test_unreadable_file_is_replaced() -> None:
    world = cluster()
    path, _ = record(world, VALUES[0])
    world.disks["B"].failing_reads = 1
    next_pass(world)
    assert world["B"].repair.last_replaced == path
    restarts_unchanged(world)


def test_lack_of_descriptors_is_no_damage(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> NoReturn:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    world = cluster()
    monkeypatch.setattr(SimDisk, "open", fail)
    next_pass(world)
    assert not world["B"].core.counters["damaged_files"]


@pytest.mark.parametrize("place", ["snapshot", "last record"])
def test_full_disk_delays_the_repair(place: str, caplog: pytest.LogCaptureFixture) -> None:
    world = cluster()
    disk, (path, offset) = world.disks["B"], PLACES[place](world)
    disk.flip(path, offset)
    disk.capacity = disk.used()
    next_pass(world)
    for _ in range(3):
        retry(world)
    assert world["B"].repair.damaged == [path]
    assert caplog.text.count("cannot be replaced yet") == (place != "snapshot")
    disk.capacity = None
    retry(world, 5.0)
    restarts_unchanged(world)


def test_entries_that_exceed_a_file_get_a_larger_replacement() -> None:
    world = cluster()
    core = world["B"].core
    for _ in range(5):
        core.add_entry(b"\0" * 1000, core.log.last_index + 1, core.term)
    world.tick("B")
    world.disks["B"].flip(*record(world, UNCOMMITTED[0]))
    next_pass(world)
    retry(world)
    assert not [name for name in world.disks["B"].list(JOURNAL) if name.endswith(".tmp")]
    restarts_unchanged(world)


def test_slow_sync_keeps_the_old_files_and_causes_no_second_repair() -> None:
    world = cluster()
    disk, (path, offset) = world.disks["B"], record(world, VALUES[0])
    disk.flip(path, offset)
    world.members["B"].environment.hold("journal")
    next_pass(world)
    files = disk.list(JOURNAL)
    retry(world)
    assert (disk.list(JOURNAL), world["B"].repair.damaged) == (files, [path])
    world.members["B"].environment.release()
    periods(world)
    restarts_unchanged(world)


def test_damage_that_returns_is_replaced_each_time() -> None:
    world = cluster(applied_since_snapshot=False)
    for _ in range(11):
        for place in ("snapshot", "last record"):
            world.disks["B"].flip(*PLACES[place](world))
        next_pass(world)
        retry(world)
    assert world["B"].core.counters["damaged_files"] == 22
    assert world.disks["B"].list(SNAPSHOTS) == [marker_of(world).name]
    names = [name.partition("-")[0] for name in world.disks["B"].list(JOURNAL)]
    assert names == ["journal"] * 2 + ["running"] * 2, "the replacement, the spare file, the marks"
    restarts_unchanged(world)


OPEN = """
import json, sys
from raftcoord.consensus.environment import RealEnvironment
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.snapshots import Snapshots

environment, data = RealEnvironment(), sys.argv[1] + "/data"
log = Journal.open(environment, data + "/journal", cluster="lockstep", node="B")
meta, chunks = Snapshots(environment, data + "/snapshots", cluster="lockstep").load(log.snapshot)
list(chunks)
print(json.dumps([log.getCurrentTerm(), log.getVotedForNodeId(), log.last_index, meta.index]))
"""


def test_release_without_repairs_opens_the_replacements(tmp_path: Path) -> None:
    world = cluster(applied_since_snapshot=False)
    core, disk = world["B"].core, world.disks["B"]
    for place in ("snapshot", "last record"):
        disk.flip(*PLACES[place](world))
    next_pass(world)
    for folder in (JOURNAL, SNAPSHOTS):
        (tmp_path / folder).mkdir(parents=True)
        for name in disk.list(folder):
            (tmp_path / folder / name).write_bytes(disk.content(f"{folder}/{name}"))
    found = output_of(released_build(V0_4_0), "-c", OPEN, tmp_path)
    assert found == [core.term, "A", core.log.last_index, core.applied]


def test_member_without_a_snapshot_or_entries_replaces_its_journal() -> None:
    world = World()
    world.join("B", incarnation=7)
    world.disks["B"].flip(f"{JOURNAL}/journal-00000001.log", 20)
    next_pass(world)
    assert world.restart("B", power=True).journal.incarnation == 7


def test_replacement_remembers_a_dropped_tail() -> None:
    world = cluster()
    world.kill("B")
    world.damage("B", UNCOMMITTED[-1])
    world.start("B")
    world.disks["B"].flip(*record(world, VALUES[0]))
    next_pass(world)
    assert world["B"].core.counters["damaged_files"] == 1
    assert world.restart("B", power=True).journal.abstains


def test_files_that_grow_or_vanish_during_a_pass_are_not_damaged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(verification, "STEP_BYTES", 300)
    world = World(segment=2048, snapshot_bytes=1000, trailing_entries=0)
    world.elect("A")
    world["B"].repair.verifier.pause = 0.0
    for value in VALUES:
        world.propose("A", value * 30)
        world.pump(rounds=1)
        periods(world, 1)
    assert world["B"].core.counters["snapshots"] > 2
    assert not world["B"].core.counters["damaged_files"]


def count_reads(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that collects the size of each read."""
    sizes: list[int] = []
    read = SimFile.read

    def counted(file: SimFile, offset: int, size: int) -> bytes:
        sizes.append(len(data := read(file, offset, size)))
        return data

    monkeypatch.setattr(SimFile, "read", counted)
    return sizes


def test_verification_reads_one_step_per_period_and_then_pauses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(verification, "STEP_BYTES", 500)
    world = cluster()
    total = marker_of(world).size + sum(it.end for it in world["B"].core.log.stored_files())
    reads = count_reads(monkeypatch)
    next_pass(world)
    assert sum(reads) == 3 * 500 < total
    periods(world, round(verification.PAUSE / PERIOD) - 3)
    assert sum(reads) == total


def test_leader_keeps_committing_while_it_replaces_its_journal() -> None:
    world = World(segment=2048)
    world.elect("A")
    world.disks["A"].flip(f"{JOURNAL}/journal-00000001.log", 20)
    world["A"].repair.verifier.pause = 0.0
    environment, outcomes = world.members["A"].environment, []
    environment.hold("journal", "bulk", "fork")
    for value in VALUES:
        outcomes.append(world.propose("A", value))
        world["A"].repair.check()
        world.pump(rounds=1)
        environment.release(1)
    environment.release()
    world.pump()
    assert [value for each in outcomes for value in acknowledged(each)] == VALUES
    assert world["A"].repair.last_replaced
    world.restart("A", power=True)
    assert world["A"].core.last() == world["B"].core.last()
    world.tick("A")
    assert all(value in world.seen("A") or world.holds("A", value) for value in VALUES)


@pytest.mark.parametrize("damage", ["flip", "remove", "shorten"])
def test_leader_replaces_its_snapshot_after_a_failed_transfer(
    damage: str, caplog: pytest.LogCaptureFixture
) -> None:
    world = behind()
    disk, (path, offset) = world.disks["A"], snapshot(world, "A")
    if damage == "flip":
        disk.flip(path, offset)
    elif damage == "remove":
        disk.remove(path)
    else:
        disk.open(path).truncate(offset)
    world.pump(rounds=4)
    assert f"{path} is damaged" in caplog.text
    assert ("from the leader is rejected" in caplog.text) == (damage == "flip")
    world["A"].repair.check()
    arrives(world)


def test_follower_that_rejects_a_good_snapshot_causes_no_repair(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(snapshot_transfer, "CHUNK", 64)
    world = behind()
    world.disks["C"].capacity = 0
    marker, reads = marker_of(world, "A"), count_reads(monkeypatch)
    for _ in range(30):
        world.pump(rounds=1)
        world["A"].repair.check()
    assert set(reads) == {64}, "only the transfer has read the file"
    assert caplog.text.count("from the leader is rejected") == 1
    world.disks["C"].capacity = None
    world.disks["C"].failing_reads = 2
    world.pump(rounds=40)
    world["A"].repair.check()
    assert marker.size in reads
    assert marker_of(world, "A") == marker
    arrives(world)
