"""A member whose folders are deleted or replaced acknowledges nothing until it has healed."""

import errno
from itertools import count
from random import Random

import pytest

from chaos.simulation.runtime.disk import Tree, kill_at
from raftcoord.consensus.raft import repair
from raftcoord.errors import DataDamaged, DataMissing
from tests.consensus.harness.journal_world import killed
from tests.consensus.harness.lockstep import JOURNAL, SNAPSHOTS, World
from tests.consensus.harness.periods import periods, retry

LARGE = [f"{number:03}" * 200 for number in range(12)]
"""Payloads of which three fill a journal file."""


def cluster() -> World:
    world = World(segment=2048, trailing_entries=0)
    world.elect("A")
    write(world, ["first"])
    return world


def write(world: World, payloads: list[str]) -> None:
    for payload in payloads:
        world.propose("A", payload)
        world.pump(rounds=2, dt=0.001)


def look(world: World) -> None:
    world.pump(rounds=10, dt=repair.LOOK_INTERVAL / 10)
    periods(world, 1)


def catch_up(world: World) -> None:
    """Let B repair its files, and get the entries that it could not take meanwhile."""
    for _ in range(40):  # 12 s: the next attempt follows 5 s after a failed snapshot
        world.pump(rounds=2, dt=0.05)
        periods(world, 1)


def restarts_with(world: World, payloads: list[str]) -> None:
    assert not world["B"].repair.damaged
    world.restart("B", power=True)
    world.tick("B")
    assert world["B"].core.voted_for == "A"
    assert all(it in world.seen("B") or world.holds("B", it) for it in ["first", *payloads])


@pytest.mark.parametrize("folder", ["data", JOURNAL])
def test_member_that_needs_a_file_before_it_notices_the_deletion_heals(folder: str) -> None:
    world = cluster()
    world.disks["B"].delete(folder)
    write(world, LARGE)
    look(world)
    assert world["B"].repair.damaged
    catch_up(world)
    restarts_with(world, LARGE)


def displace(world: World, folder: str, *, is_deleted: bool, leaves_copy: bool) -> Tree:
    """Take one of B's folders away, and return it."""
    disk = world.disks["B"]
    copy = disk.copy(folder)
    original = disk.delete(folder) if is_deleted else disk.take(folder)
    if leaves_copy:
        disk.put(copy)
    return original


def acknowledged_by_b(world: World) -> int:
    return world["A"].core.followers["B"].match_index


@pytest.mark.parametrize("folder", ["data", JOURNAL])
@pytest.mark.parametrize("is_deleted", [False, True], ids=["hidden", "deleted"])
@pytest.mark.parametrize("leaves_copy", [False, True], ids=["nothing", "copy"])
def test_member_acknowledges_nothing_until_a_restart_would_find_it(
    folder: str, is_deleted: bool, leaves_copy: bool
) -> None:
    world = cluster()
    environment, disk = world.members["B"].environment, world.disks["B"]
    original = displace(world, folder, is_deleted=is_deleted, leaves_copy=leaves_copy)
    environment.hold("fork")
    look(world)
    before = acknowledged_by_b(world)
    write(world, ["second"])
    assert acknowledged_by_b(world) == before
    environment.release()
    if not is_deleted:
        catch_up(world)
        assert acknowledged_by_b(world) == before
        disk.take(folder)
        disk.put(original)
    catch_up(world)
    assert acknowledged_by_b(world) == before + 1
    restarts_with(world, ["second"])


def test_sync_that_ends_after_the_member_has_noticed_is_not_acknowledged() -> None:
    world = cluster()
    log, disk = world["B"].core.log, world.disks["B"]
    disk.take(JOURNAL)
    synced = log.synced
    log.setCurrentTerm(log.getCurrentTerm() + 1, "C")
    job = log.next_job()
    world.now += repair.LOOK_INTERVAL
    world["B"].repair.check()
    job()
    log.job_done(None)
    assert log.synced == synced


@pytest.mark.parametrize("folder", [JOURNAL, SNAPSHOTS])
def test_member_acknowledges_nothing_once_verification_has_missed_a_file(folder: str) -> None:
    world = cluster()
    world["B"].snapshotter.take_snapshot()
    world.pump(rounds=2, dt=0.001)
    environment, disk = world.members["B"].environment, world.disks["B"]
    path = f"{folder}/{min(disk.list(folder))}"
    original = disk.take(folder)
    environment.hold("bulk")
    world["B"].repair.verifier.verify_now(path)
    environment.release(1)  # only the verifier's step
    assert world["B"].repair.damaged == [path]
    before = acknowledged_by_b(world)
    write(world, ["second"])
    assert acknowledged_by_b(world) == before
    disk.put(original)
    environment.release()
    catch_up(world)
    assert acknowledged_by_b(world) == before + 1
    restarts_with(world, ["second"])


def test_look_that_skips_a_missing_file_does_not_end_the_suspension() -> None:
    world = cluster()
    write(world, LARGE)
    environment = world.members["B"].environment
    middle = world["B"].core.log.stored_files()[1].path
    world.disks["B"].remove(middle)
    environment.hold("bulk", "fork")
    world["B"].repair.verifier.verify_now(middle)
    world.pump(rounds=11, dt=repair.LOOK_INTERVAL / 10)
    world["B"].repair.check()  # this look begins before the verifier has reported
    environment.release(4)
    before = acknowledged_by_b(world)
    write(world, ["second"])
    assert acknowledged_by_b(world) == before
    environment.release()
    catch_up(world)
    restarts_with(world, [*LARGE, "second"])


def test_verification_that_ends_after_a_stop_creates_no_folder() -> None:
    world = cluster()
    environment, disk = world.members["B"].environment, world.disks["B"]
    environment.hold("bulk")
    world["B"].repair.verifier.verify_now(world["B"].core.log.stored_files()[0].path)
    disk.delete("data")
    environment.release()  # a stopped node runs no periodic check
    assert not disk.exists("data")


def test_member_acknowledges_nothing_once_a_stale_copy_has_failed_verification() -> None:
    world = cluster()
    displace(world, "data", is_deleted=False, leaves_copy=True)
    write(world, ["second"])
    environment = world.members["B"].environment
    environment.hold("bulk")
    world["B"].repair.verifier.verify_now(world["B"].core.log.stored_files()[-1].path)
    environment.release(1)  # only the verifier's step
    before = acknowledged_by_b(world)
    write(world, ["third"])
    assert acknowledged_by_b(world) == before
    environment.release()
    with pytest.raises(DataDamaged, match="had acknowledged more"):
        world.restart("B", power=True)


def test_member_repeats_no_acknowledgement_of_a_lost_entry() -> None:
    world = cluster()
    world.propose("A", "second")
    world.deliver("A", "B")
    world.tick("B")
    world.isolate("B")  # drops its acknowledgement
    before = acknowledged_by_b(world)
    assert world["B"].core.log.synced_index > before
    world.disks["B"].take("data")
    look(world)
    world.heal("B")
    catch_up(world)
    assert acknowledged_by_b(world) <= before  # a new connection begins at 0


def test_leader_does_not_count_its_lost_copy() -> None:
    world = cluster()
    core = world["A"].core
    world.isolate("C")
    world.disks["A"].take("data")
    world.propose("A", "second")
    world.tick("A")
    assert core.log.synced_index > core.commit
    world.now += repair.LOOK_INTERVAL
    world["A"].repair.check()
    world.deliver("A", "B")
    world.deliver("B", "A")
    world.tick("A")
    assert acknowledged_by_b(world) == core.log.last_index > core.commit


def test_returned_folder_needs_no_disk_space() -> None:
    world = cluster()
    disk = world.disks["B"]
    world["B"].snapshotter.take_snapshot()
    write(world, ["second"])
    disk.capacity = disk.used()
    original = disk.take("data")
    look(world)
    disk.put(original)
    look(world)
    write(world, ["third"])
    assert acknowledged_by_b(world) == world["A"].core.log.last_index
    restarts_with(world, ["second", "third"])


def test_deleted_snapshot_needs_no_space_for_another_journal() -> None:
    world = cluster()
    disk = world.disks["B"]
    world["B"].snapshotter.take_snapshot()
    world.pump(rounds=2, dt=0.001)
    disk.capacity = disk.used() + 500
    disk.delete(SNAPSHOTS)
    catch_up(world)
    restarts_with(world, [])


def test_snapshot_that_went_into_a_copy_is_written_again() -> None:
    world = cluster()
    disk = world.disks["B"]
    original = displace(world, "data", is_deleted=False, leaves_copy=True)
    look(world)
    world["B"].snapshotter.take_snapshot()
    disk.take("data")
    disk.put(original)
    world.members["B"].environment.hold("fork")
    look(world)
    assert world["B"].core.log.is_suspended
    world.members["B"].environment.release()
    catch_up(world)
    restarts_with(world, [])


@pytest.mark.parametrize("earlier", [0, 4], ids=["first file", "new file"])
def test_file_that_is_replaced_within_its_folder_is_noticed(earlier: int) -> None:
    """As by `rsync`."""
    world = cluster()
    write(world, LARGE[:earlier])
    last = world["B"].core.log.stored_files()[-1].path
    displace(world, last, is_deleted=True, leaves_copy=True)
    write(world, ["second"])
    catch_up(world)
    restarts_with(world, ["second"])


@pytest.mark.parametrize("is_new_file_synced", [False, True])
def test_replaced_file_stays_lost_after_it_is_closed(is_new_file_synced: bool) -> None:
    world = cluster()
    core, log = world["B"].core, world["B"].core.log
    world.members["B"].environment.hold("fork")  # the repair waits for its snapshot
    look(world)
    displace(world, log.stored_files()[-1].path, is_deleted=True, leaves_copy=True)

    def append(payload: str) -> None:
        world.propose("A", payload)
        world.tick("A")
        core.add_entry(*world["A"].core.entries[-1])

    append(LARGE[0])
    sync = None if is_new_file_synced else log.next_job()
    append("x" * 1400)  # begins the next file
    sync = sync or log.next_job()
    world.now += repair.LOOK_INTERVAL
    world["B"].repair.check()
    assert log.is_suspended
    sync()
    log.job_done(None)
    look(world)
    assert log.is_suspended


@pytest.mark.parametrize("other", ["another node", "later files"])
def test_other_data_at_the_path_is_neither_adopted_nor_changed(other: str) -> None:
    world = cluster()
    disk = world.disks["B"]
    if other == "later files":
        source = cluster()
        write(source, LARGE)
        tree = source.disks["B"].copy("data")
    else:
        tree = world.disks["C"].copy("data")
    disk.delete("data")
    disk.put(tree)
    before = disk.list(JOURNAL)
    catch_up(world)
    assert (world["B"].core.log.is_suspended, disk.list(JOURNAL)) == (True, before)


@pytest.mark.parametrize("leaves_copy", [False, True])
def test_member_that_may_not_write_at_its_path_names_the_runbook_once(
    leaves_copy: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def deny(*_: object, **options: object) -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    world = cluster()
    displace(world, "data", is_deleted=True, leaves_copy=leaves_copy)
    for method in "make_dir", "open":
        monkeypatch.setattr(world.disks["B"], method, deny)
    catch_up(world)
    assert caplog.text.count("Replace lost or damaged data") == 1
    assert "writing to" not in caplog.text


def test_member_without_its_snapshot_waits_until_it_can_write_another() -> None:
    world = cluster()
    environment, disk = world.members["B"].environment, world.disks["B"]
    world["B"].snapshotter.take_snapshot()
    world.pump(rounds=2, dt=0.001)
    disk.delete(SNAPSHOTS)
    environment.hold("fork")
    look(world)
    before = acknowledged_by_b(world)
    disk.fail_next = "create"
    environment.release()
    write(world, ["second"])
    assert acknowledged_by_b(world) == before
    catch_up(world)
    restarts_with(world, ["second"])


@pytest.mark.parametrize("folder", ["data", JOURNAL])
@pytest.mark.parametrize("is_deleted", [False, True], ids=["hidden", "deleted"])
@pytest.mark.parametrize("is_stale", [False, True], ids=["complete", "stale"])
def test_restart_accepts_only_a_complete_copy(
    folder: str, is_deleted: bool, is_stale: bool
) -> None:
    world = cluster()
    displace(world, folder, is_deleted=is_deleted, leaves_copy=True)
    write(world, ["second"] if is_stale else [])
    world.members["B"].environment.hold("fork")
    look(world)
    if is_stale:
        with pytest.raises(DataDamaged, match="had acknowledged more"):
            world.restart("B", power=True)
    else:
        world.restart("B", power=True)
        assert not [file for file in world.disks["B"].list(JOURNAL) if "watermark" in file]


def test_restart_rejects_a_journal_whose_last_files_are_deleted() -> None:
    """The earlier files alone look like a whole journal."""
    world = cluster()
    write(world, LARGE[:4])
    disk = world.disks["B"]
    for file in disk.list(JOURNAL)[1:]:
        disk.remove(f"{JOURNAL}/{file}")
    world.members["B"].environment.hold("fork")
    look(world)
    with pytest.raises(DataDamaged, match="had acknowledged more"):
        world.restart("B")


@pytest.mark.parametrize("name", ["A", "B"], ids=["leader", "follower"])
def test_member_heals_while_writes_take_each_spare_file_at_once(name: str) -> None:
    world = cluster()
    environment, healing = world.members[name].environment, world[name].repair
    environment.hold("bulk", "fork")
    world.disks[name].delete(JOURNAL)
    for _ in range(300):
        world.propose("A", *LARGE[:4])  # more than a journal file holds
        world.pump(rounds=2, dt=0.05)
        healing.check()
        environment.release(1)
        if healing.last_replaced and not healing.damaged:
            break
    else:
        pytest.fail(f"still damaged: {healing.damaged}")
    acknowledged = world[name].core.log.synced_index
    assert world.restart(name, power=True).journal.last_index >= acknowledged


def waiting_for_the_spare_file() -> World:
    """Return a cluster in which B's repair has its snapshot, and B's bulk lane is held."""
    world = cluster()
    environment = world.members["B"].environment
    write(world, LARGE[:2])
    world.disks["B"].delete(JOURNAL)
    environment.hold("fork")
    look(world)
    environment.hold("bulk")
    environment.release(1)  # the snapshot is written, and its description waits
    write(world, LARGE[2:3])
    environment.release(1)
    assert world["B"].core.log.is_allocating
    return world


def test_disk_that_fills_while_a_repair_waits_only_delays_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    world = waiting_for_the_spare_file()
    disk = world.disks["B"]
    disk.capacity = disk.used()
    world.members["B"].environment.release()
    assert "cannot be replaced yet: the disk is full" in caplog.text
    assert not [file for file in disk.list(JOURNAL) if file.endswith(".tmp")]
    disk.capacity = None
    retry(world)
    retry(world)
    restarts_with(world, LARGE[:3])


@pytest.mark.parametrize("folder", ["data", JOURNAL])
def test_second_deletion_while_a_repair_waits_only_delays_it(folder: str) -> None:
    world = waiting_for_the_spare_file()
    world.disks["B"].delete(folder)
    world.members["B"].environment.release()
    look(world)
    retry(world)
    retry(world)
    restarts_with(world, LARGE[:3])


def test_second_deletion_during_the_snapshot_of_a_repair_only_delays_it() -> None:
    world = cluster()
    environment = world.members["B"].environment
    environment.hold("fork")
    for _ in range(2):
        world.disks["B"].delete(JOURNAL)
        look(world)
    environment.release()
    retry(world)
    retry(world)
    restarts_with(world, [])


def test_folder_that_is_deleted_just_before_a_file_is_created_in_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = cluster()
    disk = world.disks["B"]

    def open_too_late(path: str, *, create: bool) -> object:
        monkeypatch.undo()
        disk.delete(JOURNAL)
        return disk.open(path, create=create)

    monkeypatch.setattr(disk, "open", open_too_late)
    write(world, LARGE)
    look(world)
    catch_up(world)
    restarts_with(world, LARGE)


def test_compaction_in_a_deleted_folder_hides_no_damage() -> None:
    """The spare file is deleted too, and it is the only file that compaction leaves."""
    world = cluster()
    core, disk = world["B"].core, world.disks["B"]
    write(world, LARGE[:2])
    disk.delete(JOURNAL)
    [first] = [file.path for file in core.log.stored_files()]
    write(world, LARGE[2:4])
    world["B"].snapshotter.take_snapshot()
    world.pump(rounds=2, dt=0.001)
    assert first not in [file.path for file in core.log.stored_files()]
    look(world)
    assert world["B"].repair.damaged
    catch_up(world)
    restarts_with(world, LARGE[:4])


def test_member_compacts_its_journal_before_it_notices_the_deletion() -> None:
    world = cluster()
    write(world, LARGE)
    world.disks["B"].delete(JOURNAL)
    world["B"].snapshotter.take_snapshot()
    world.pump(rounds=2, dt=0.001)
    assert len(world["B"].core.log.stored_files()) == 1
    look(world)
    retry(world)
    restarts_with(world, LARGE)


def test_snapshot_folder_without_a_snapshot_is_created_again() -> None:
    world = cluster()
    world.disks["B"].delete(SNAPSHOTS)
    look(world)
    assert not world["B"].repair.damaged
    world["B"].snapshotter.take_snapshot()
    assert world["B"].core.log.snapshot is not None


def test_intact_folders_cause_no_writes() -> None:
    world = cluster()
    before = world.disks["B"].operations
    look(world)
    assert world.disks["B"].operations == before


@pytest.mark.slow
@pytest.mark.parametrize("folder", ["data", JOURNAL, SNAPSHOTS])
@pytest.mark.parametrize("compacts", [False, True])
def test_no_crash_leaves_a_journal_that_lacks_a_vote_or_an_acknowledged_entry(
    folder: str, compacts: bool
) -> None:
    outcomes: set[str] = set()
    for number in count(1):
        found = {crash(folder, compacts, number, rng) for rng in (None, Random(number))}
        if found == {"no crash"}:
            break
        outcomes |= found
    assert outcomes >= {"refused", "complete"}


def crash(folder: str, compacts: bool, number: int, rng: Random | None) -> str:
    """Kill B at an operation after the deletion, or with `rng` cut its power. Start it again."""
    world = cluster()
    disk, log = world.disks["B"], world["B"].core.log
    world["B"].snapshotter.take_snapshot()
    world.pump(rounds=1, dt=0.001)
    disk.delete(folder)
    disk.hook = kill_at(disk.operations + number, "after")

    def run() -> None:
        write(world, LARGE[:7])
        if compacts:
            world["B"].snapshotter.take_snapshot()
        write(world, LARGE[7:8])
        retry(world, 5.0)

    if not killed(run):
        return "no crash"
    acknowledged = max(log.synced_index, acknowledged_by_b(world))  # a suspension resets the first
    disk.crash(rng, power=rng is not None)
    world.kill("B")
    if not disk.exists(JOURNAL):
        return "refused"
    try:
        core = world.start("B").raft.core
    except (DataDamaged, DataMissing):
        return "refused"
    world.tick("B")
    assert (core.term, core.voted_for) == (log.getCurrentTerm(), "A")
    assert core.log.last_index >= acknowledged
    assert core.applied >= core.log.first_index, "the snapshot reaches the log"
    return "complete"


def test_compaction_removes_nothing_from_a_folder_that_has_taken_the_journals_place() -> None:
    world = cluster()
    write(world, LARGE)
    disk = world.disks["B"]
    displace(world, JOURNAL, is_deleted=False, leaves_copy=True)
    before = disk.list(JOURNAL)
    world["B"].snapshotter.take_snapshot()
    world.pump(rounds=2, dt=0.001)
    assert len(world["B"].core.log.stored_files()) == 1
    assert disk.list(JOURNAL) == before
