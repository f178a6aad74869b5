"""The marks by which a starting node refuses a copy of a running node's journal."""

from itertools import count
from pathlib import Path
from random import Random

import pytest

from chaos.simulation.runtime.disk import Tree, kill_at
from raftcoord.consensus.storage import records, segments
from raftcoord.consensus.storage.marks import has_copied_mark
from raftcoord.errors import DataDamaged
from raftcoord.shared import system
from tests.consensus.harness.journal_world import FOLDER, World, killed, new_world


def running_world() -> World:
    world = new_world(("add", 3), ("sync",))
    world.journal.mark_running()()
    return world


def stop(world: World) -> None:
    world.journal.mark_stopped()()
    world.crash()


def replace_folder(world: World, copy: Tree) -> None:
    world.disk.take(FOLDER)
    world.disk.put(copy)


def marks(world: World) -> list[str]:
    return [name for name in world.disk.list(FOLDER) if not name.startswith("journal-")]


def assert_opens_whole(world: World) -> None:
    world.open()
    world.check()


@pytest.mark.parametrize("has_birth_times", [True, False], ids=["births", "inodes"])
def test_a_copy_of_a_running_node_is_refused_until_its_mark_is_deleted(
    has_birth_times: bool,
) -> None:
    world = running_world()
    world.crash()
    replace_folder(world, world.disk.copy(FOLDER))
    world.disk.has_birth_times = has_birth_times  # of the file system that has the copy
    before = world.disk.operations
    with pytest.raises(DataDamaged) as refusal:
        world.open()
    assert world.disk.operations == before
    assert f"{FOLDER}/running-*" in refusal.value.detail
    for name in marks(world):
        world.disk.remove(f"{FOLDER}/{name}")
    assert_opens_whole(world)


@pytest.mark.parametrize("has_birth_times", [True, False], ids=["births", "inodes"])
def test_the_original_starts_after_a_power_cut(has_birth_times: bool) -> None:
    world = running_world()
    world.crash(Random(1))
    world.disk.has_birth_times = has_birth_times
    assert_opens_whole(world)


def test_a_copy_of_a_stopped_node_starts_and_becomes_an_original() -> None:
    world = running_world()
    stop(world)
    replace_folder(world, world.disk.copy(FOLDER))
    assert_opens_whole(world)
    world.journal.mark_running()()
    assert not has_copied_mark(world.disk, FOLDER, world.journal.incarnation)
    world.crash()
    assert_opens_whole(world)


def test_an_earlier_stop_does_not_vouch_for_a_later_copy() -> None:
    """An rsync without --delete leaves the marks of each of its runs."""
    world = running_world()
    stop(world)
    first = world.disk.copy(FOLDER)
    world.open().mark_running()()
    second = world.disk.copy(FOLDER)
    world.crash()
    replace_folder(world, Tree(first.names | second.names, {}))
    with pytest.raises(DataDamaged):
        world.open()


def overwrite_folder(world: World, copy: Tree) -> None:
    """Mirror a copy over the folder. A file that exists in both keeps its birth time."""
    present = world.disk.take(FOLDER)
    world.disk.put(copy)
    for name in marks(world):
        if (same := present.names.get(f"{FOLDER}/{name}")) is not None:
            world.disk.put(Tree({f"{FOLDER}/{name}": same}, {}))


@pytest.mark.parametrize("is_stopped", [True, False], ids=["stopped", "crashed"])
def test_a_copy_that_is_mirrored_over_the_original_is_refused(is_stopped: bool) -> None:
    world = running_world()
    copy = world.disk.copy(FOLDER)
    world.run([("add", 1), ("sync",)])
    if is_stopped:
        stop(world)
    else:
        world.journal.renew_mark()
    assert len(marks(world)) == 2
    world.crash()
    overwrite_folder(world, copy)
    with pytest.raises(DataDamaged):
        world.open()


@pytest.mark.parametrize("restarts", [False, True], ids=["stop", "restart"])
def test_a_copy_that_omits_the_files_removed_meanwhile_is_refused(restarts: bool) -> None:
    world = running_world()
    copy = world.disk.copy(FOLDER)
    world.run([("add", 1), ("sync",)])
    world.journal.renew_mark()
    stop(world)
    if restarts:
        world.open().mark_running()()
        world.crash()
    names = {path: file for path, file in copy.names.items() if world.disk.exists(path)}
    replace_folder(world, Tree(names, {}))
    with pytest.raises(DataDamaged):
        world.open()


def test_a_stopped_copy_that_is_added_to_a_later_run_is_refused() -> None:
    world = running_world()
    stop(world)
    copy = world.disk.copy(FOLDER)
    world.open().mark_running()()
    world.crash()
    world.disk.put(copy)
    with pytest.raises(DataDamaged):
        world.open()


def test_an_idle_or_stopped_node_does_not_renew_its_mark() -> None:
    world = running_world()
    before = world.disk.operations
    world.journal.renew_mark()
    assert world.disk.operations == before
    world.run([("add", 1), ("sync",)])
    world.journal.mark_stopped()()
    world.journal.renew_mark()
    assert [name.partition("-")[0] for name in marks(world)] == ["running", "stopped"]


@pytest.mark.parametrize("failed_starts", [0, 1])
def test_a_copy_that_lists_before_a_restart_and_reads_after_it_is_refused(
    failed_starts: int,
) -> None:
    world = running_world()
    listed = world.disk.copy(FOLDER).names
    stop(world)
    for _ in range(failed_starts):
        world.open()
        world.crash()
    world.open().mark_running()()
    read = world.disk.copy(FOLDER).names
    world.crash()
    replace_folder(world, Tree({path: read[path] for path in listed.keys() & read}, {}))
    with pytest.raises(DataDamaged, match="was copied"):
        world.open()


def test_a_copy_after_a_stop_and_a_run_of_an_older_version_starts() -> None:
    world = running_world()
    stop(world)
    world.open()  # an older version writes no marks
    world.crash()
    replace_folder(world, world.disk.copy(FOLDER))
    assert_opens_whole(world)


def test_a_copy_on_which_an_older_version_has_run_is_not_replaced_by_its_original() -> None:
    world = running_world()
    world.crash()
    replace_folder(world, world.disk.copy(FOLDER))
    with pytest.raises(DataDamaged) as refusal:
        world.open()
    assert "before 0.9.0" not in refusal.value.detail
    world = running_world()
    world.crash()
    world.open()  # an older version writes no marks
    world.crash()
    replace_folder(world, world.disk.copy(FOLDER))
    with pytest.raises(DataDamaged, match=r"before 0\.9\.0 .* the original may be outdated"):
        world.open()


def test_a_stopped_copy_restarts_on_a_file_system_without_birth_times() -> None:
    world = running_world()
    stop(world)
    replace_folder(world, world.disk.copy(FOLDER))
    world.disk.has_birth_times = False
    world.open().mark_running()()
    world.crash()
    assert_opens_whole(world)


def test_a_file_system_without_birth_times_gets_no_running_mark() -> None:
    world = new_world()
    world.disk.has_birth_times = False
    world.journal.mark_running()()
    assert marks(world) == []


def test_a_journal_that_is_shorter_than_at_its_stop_is_refused() -> None:
    world = running_world()
    before = world.journal.watermark
    world.run([("add", 1), ("sync",)])
    lost = world.journal.watermark.end - before.end
    stop(world)
    file = world.disk.open(f"{FOLDER}/{segments.name(before.number)}")
    file.write_durable(before.end, bytes(lost))
    with pytest.raises(DataDamaged) as refusal:
        world.open()
    assert refusal.value.fields["offset"] == before.end


def test_a_damaged_last_record_after_a_stop_leads_to_abstention() -> None:
    world = running_world()
    number, end = world.journal.watermark
    stop(world)
    world.disk.flip(f"{FOLDER}/{segments.name(number)}", end - len(records.END) - 1)
    assert world.open().abstains


def test_a_copy_is_refused_again_after_a_suspension_has_left_a_watermark() -> None:
    world = running_world()
    world.run([("add", 1), ("sync",)])
    world.journal.suspend()
    world.journal.guard_copy()()
    world.journal.resume()
    world.run([("sync",)])
    world.crash()
    replace_folder(world, world.disk.copy(FOLDER))
    with pytest.raises(DataDamaged):
        world.open()


def test_a_node_does_not_mark_a_copy_in_the_place_of_its_folder() -> None:
    world = running_world()
    replace_folder(world, world.disk.copy(FOLDER))
    world.journal.mark_running()()
    stop(world)
    with pytest.raises(DataDamaged):
        world.open()


@pytest.mark.parametrize("mark", ["mark_running", "mark_stopped"])
@pytest.mark.parametrize("seed", range(4))
def test_the_original_starts_after_a_power_cut_during_any_step(mark: str, seed: int) -> None:
    for step in count(1):
        world = running_world()
        world.run([("add", 1), ("sync",)])
        world.disk.hook = kill_at(world.disk.operations + step, "after")
        was_killed = killed(getattr(world.journal, mark)())
        world.crash(Random(seed))
        assert_opens_whole(world)
        world.journal.mark_running()()
        assert len(marks(world)) == 3, "two of this process, and the first of the one before"
        if not was_killed:
            break


def test_a_mark_that_cannot_be_written_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    world = running_world()
    world.disk.fail_next = "create"
    stop(world)
    assert "cannot mark" in caplog.text
    assert_opens_whole(world)


def test_a_birth_time_survives_writes_and_renames(tmp_path: Path) -> None:
    original = tmp_path / "original"
    original.touch()
    birth_time = system.birth_time(str(original))
    assert birth_time == (original.stat().st_mtime_ns if birth_time else None)
    original.write_text("more")
    original.chmod(0o600)
    assert system.birth_time(str(original.rename(tmp_path / "renamed"))) == birth_time
    assert system.birth_time(str(original)) is None
