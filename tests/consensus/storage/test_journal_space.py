"""Journal disk space: preallocation, full disks, oversized entries and compaction."""

import errno

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcoord.consensus.storage import segments
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.records import SnapshotMarker
from tests.consensus.harness.journal_world import FOLDER, NothingKept, Stopped, World


def new_world(segment_bytes: int = 2048) -> World:
    world = World(segment_bytes)
    world.create()
    return world


def files(world: World) -> list[str]:
    return [name for name in world.disk.list(FOLDER) if segments.number_of(name)]


def test_one_file_is_always_ahead() -> None:
    world = new_world()
    assert len(files(world)) == 2
    world.run([("add", 5, 400), ("sync",)])
    assert len(files(world)) == 3
    assert world.journal.free_bytes > 2048


def test_a_full_disk_is_detected_early() -> None:
    world = new_world()
    world.disk.capacity = world.disk.used()
    world.run([("add", 5, 400)])
    assert world.journal.full
    assert 0 < world.journal.free_bytes < 2048
    world.run([("vote",), ("sync",)])
    assert world.journal.synced_index == 5
    world.crash(NothingKept())
    world.open()
    world.check()


def test_writing_resumes_when_space_is_freed() -> None:
    world = new_world()
    world.disk.capacity = world.disk.used()
    world.run([("add", 5, 400), ("sync",)])
    for _ in range(3):
        world.journal.retry_allocation()
        assert world.journal.full
    world.disk.capacity += 2048
    world.journal.retry_allocation()
    assert not world.journal.full
    assert world.journal.free_bytes > 2048
    world.disk.capacity = None
    world.run([("add", 20, 400), ("sync",)])
    world.crash(NothingKept())
    world.open()
    world.check()


def test_the_log_says_once_that_the_disk_is_full_and_that_it_is_not(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("INFO", "raftcoord.consensus")
    world = new_world()
    world.disk.capacity = world.disk.used()
    world.run([("add", 5, 400), ("sync",)])
    for _ in range(3):
        world.journal.retry_allocation()
    world.disk.capacity = None
    world.journal.retry_allocation()
    full, recovered = caplog.messages
    assert all(part in full for part in (FOLDER, "full"))
    assert all(part in recovered for part in (FOLDER, "free space"))


def test_records_wait_in_memory_for_space() -> None:
    world = new_world()
    world.disk.capacity = world.disk.used()
    woken = []
    world.journal.wake = lambda: woken.append(True)
    world.run([("add", 20, 400)])
    journal = world.journal
    job = journal.next_job()
    job()
    journal.job_done(None)
    assert journal.dirty
    assert journal.free_bytes == 0
    assert journal.synced < journal.position
    assert 0 < journal.synced_index < 20
    assert journal.next_job() is None, "no file to write to"
    promised = journal.synced_index
    world.disk.capacity = None
    journal.retry_allocation()
    assert woken
    world.sync()
    assert journal.synced_index == 20 > promised
    world.crash(NothingKept())
    world.open()
    world.check()


@settings(max_examples=200, deadline=None)
@given(
    sizes=st.lists(st.integers(0, 2900), min_size=1, max_size=40),
    before=st.integers(0, 12),
    is_spare=st.booleans(),
)
def test_the_reserve_leaves_space_for_votes(sizes: list[int], before: int, is_spare: bool) -> None:
    """The reserve must suffice on a completely full disk."""
    world = new_world(4096)
    world.run([("add", before, 300), ("sync",)])
    if not is_spare:
        world.disk.capacity = world.disk.used()
        while not world.journal.full:
            world.run([("add", 1, 300), ("sync",)])
    world.disk.capacity = world.disk.used()
    fitting = world.journal.fitting(sizes)
    for size in sizes[:fitting]:
        world.run([("add", 1, size)])
    for _ in range(3):
        world.run([("vote",), ("sync",)])
    assert not world.journal.dirty
    assert not is_spare or fitting == len(sizes) or sum(sizes[: fitting + 1]) > 1000


def test_nothing_is_written_to_a_file_before_it_is_ready() -> None:
    world = new_world()
    world.environment.hold = True
    world.run([("add", 14, 400)])
    journal = world.journal
    journal.next_job()()
    journal.job_done(None)
    assert journal.synced_index < 14
    world.crash(NothingKept())
    world.open()
    assert world.journal[-1][1] < 14
    world.check()


def test_files_ahead_are_made_one_after_another() -> None:
    world = new_world()
    world.environment.hold = True
    world.run([("add", 30, 400)])
    assert len(world.environment.held) == 1
    world.environment.hold = False
    world.environment.release()
    world.sync()
    assert world.journal.synced_index == 30


def test_an_attempt_that_failed_leaves_nothing() -> None:
    world = new_world()
    world.disk.capacity = world.disk.used()
    world.run([("add", 5, 400)])
    assert len(files(world)) == 2


@pytest.mark.parametrize("size", [1990, 2048, 5000, 100_000])
def test_an_entry_larger_than_a_file(size: int) -> None:
    world = new_world()
    world.run([("add", 1), ("sync",), ("add", 1, size), ("add", 1), ("sync",), ("add", 1, size)])
    world.sync()
    world.crash(NothingKept())
    world.open()
    world.check()


def test_an_entry_larger_than_a_file_on_a_full_disk() -> None:
    world = new_world()
    world.disk.capacity = world.disk.used()
    world.run([("add", 1, 5000)])
    journal = world.journal
    assert journal.full
    world.disk.capacity = None
    journal.retry_allocation()
    world.sync()
    assert journal.synced_index == 1
    world.crash(NothingKept())
    world.open()
    world.check()


def test_a_disk_that_fails_otherwise_ends_the_node() -> None:
    world = new_world()
    world.disk.fail_next_sync = True  # fails the allocation of the spare file
    with pytest.raises(Stopped, match="journal file"):
        world.run([("add", 5, 400)])


def test_a_failed_sync_is_fatal_and_not_repeated() -> None:
    world = new_world()
    world.run([("add", 2)])
    job = world.journal.next_job()
    world.disk.fail_next_sync = True
    with pytest.raises(OSError) as failed:
        job()
    assert failed.value.errno == errno.EIO
    with pytest.raises(OSError):
        world.journal.job_done(failed.value)
    assert world.journal.next_job() is None, "the file's contents are unknown"
    assert world.journal.synced_index == 0


def test_open_makes_records_durable_after_a_failed_sync() -> None:
    """After a failed sync, the kernel treats lost pages as clean (Rebello et al., ATC 2020)."""
    world = new_world()
    world.run([("add", 3), ("sync",), ("add", 2), ("vote",)])
    job = world.journal.next_job()
    world.disk.fail_next_sync = True
    with pytest.raises(OSError):
        job()
    world.crash()  # the page cache survives the process
    world.open()
    read, term = world.journal[:], world.journal.getCurrentTerm()
    world.crash(NothingKept())
    world.open()
    assert world.journal[:] == read
    assert world.journal.getCurrentTerm() == term


def test_opening_on_a_full_disk_works_while_nothing_new_is_needed() -> None:
    world = new_world()
    world.run([("add", 5, 300), ("sync",)])
    world.crash(NothingKept())
    world.disk.capacity = world.disk.used() - 2048
    world.open()
    assert world.journal.full
    world.check()
    world.run([("add", 1, 20), ("sync",)])


def test_opening_on_a_full_disk_fails_if_a_file_is_needed() -> None:
    world = new_world()
    while world.journal._limit - world.journal._offset > 60:
        world.run([("add", 1, 1), ("sync",)])
    world.crash(NothingKept())
    world.disk.capacity = world.disk.used() - 2048
    with pytest.raises(OSError, match="no space") as caught:
        world.open()
    assert caught.value.errno == errno.ENOSPC
    world.disk.capacity = None
    world.open()


def test_compaction_frees_disk_space() -> None:
    world = new_world()
    world.run([("add", 60, 400), ("commit",), ("sync",), ("mark",), ("sync",)])
    before = world.disk.used()
    removed = world.journal.forget(58)
    assert len(removed) > 5
    assert world.disk.used() == before - 2048 * len(removed)
    assert world.journal[0][1] == 58
    world.crash(NothingKept())
    assert Journal.exists(world.environment, FOLDER)
    world.open()
    assert world.journal[0][1] <= 58


def test_compaction_requires_a_durable_snapshot() -> None:
    world = new_world()
    world.run([("add", 9), ("commit",), ("sync",)])
    with pytest.raises(AssertionError):
        world.journal.forget(3)
    world.run([("mark",)])
    with pytest.raises(AssertionError):
        world.journal.forget(3)
    world.run([("sync",)])
    with pytest.raises(AssertionError):
        world.journal.forget(10)
    assert world.journal.forget(3) == []
    assert world.journal[0][1] == 3


def test_files_replaced_by_an_install_are_removed() -> None:
    world = new_world()
    world.run([("add", 30, 400), ("sync",), ("install", 90), ("sync",)])
    old = set(files(world))
    world.journal.forget(90)
    assert len(old - set(files(world))) == len(old) - 2  # the current file and the spare stay
    world.crash(NothingKept())
    assert [e[1] for e in world.open()[:]] == [90]


def test_files_of_entries_that_were_cut_are_removed() -> None:
    world = new_world()
    world.run([("add", 30, 400), ("sync",), ("cut", 25), ("add", 4), ("commit",), ("sync",)])
    world.run([("mark",), ("sync",)])
    world.journal.forget(8)
    assert len(files(world)) == 2
    world.crash(NothingKept())
    assert [e[1] for e in world.open()[:]][-2:] == [8, 9]


def test_files_are_needed_until_the_next_one_is_durable() -> None:
    world = new_world()
    world.run([("add", 3), ("sync",)])
    world.journal.mark_snapshot(SnapshotMarker(90, 1, "s", 1, 1))
    world.sync()
    world.journal.add(bytes(2000), 4, 0)  # in the next file, not synced
    world.journal.reset(90, 1, False)
    assert world.journal.forget(90) == []
    world.crash(NothingKept())
    assert [e[1:] for e in world.open()[:]] == [(90, 1)]


def test_a_new_journal_is_durable_without_a_file_ahead() -> None:
    world = World(2048)
    world.disk.capacity = 2048
    world.create()
    assert world.journal.full
    world.crash(NothingKept())
    world.open()
    world.check()


@pytest.mark.slow
def test_half_a_million_forgotten_entries_are_freed_bit_by_bit() -> None:
    world = new_world(1 << 20)
    world.run([("add", 10_000, 1), ("commit",), ("sync",), ("mark",), ("sync",)])
    world.journal.forget(10_000)
    assert len(world.journal) == 1
    sizes = []
    while world.journal._forgotten:
        sizes.append(len(world.journal._forgotten))
        world.journal.next_job()
    assert sizes == [10_000, 5_904, 1_808]
