"""Snapshot files are written atomically, and damage is reported with file and offset."""

import os
from pathlib import Path
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chaos.simulation.runtime.disk import kill_at
from raftcoord.consensus.environment import RealEnvironment, RealFile
from raftcoord.consensus.storage import snapshot_file
from raftcoord.consensus.storage import snapshots as snapshots_module
from raftcoord.consensus.storage.records import SnapshotMarker
from raftcoord.consensus.storage.snapshots import SnapshotMeta, Snapshots
from raftcoord.errors import ConfigInvalid, DataDamaged, DataMissing, UnknownFormat
from tests.consensus.harness.journal_world import DirectEnvironment, NothingKept, World, killed
from tests.platforms import require_linux

FOLDER = "data/snapshots"
CHUNKS = [b"first", bytes(70_000), b"last"]


def meta(index: int = 7, term: int = 2) -> SnapshotMeta:
    return SnapshotMeta("c", index, term, b"members", 123_456)


def fresh(environment: DirectEnvironment | None = None) -> tuple[DirectEnvironment, Snapshots]:
    environment = environment or World().environment
    return environment, Snapshots(environment, FOLDER, cluster="c")


def content(snapshots: Snapshots, marker: SnapshotMarker) -> tuple[SnapshotMeta, list[bytes]]:
    found, chunks = snapshots.load(marker)
    return found, list(chunks)


def receive(snapshots: Snapshots, marker: SnapshotMarker, data: bytes, step: int) -> SnapshotMarker:
    snapshots.begin(marker)
    for offset in range(0, len(data), step):
        snapshots.put(offset, data[offset : offset + step])
    return snapshots.finish()


def test_written_described_loaded() -> None:
    environment, snapshots = fresh()
    marker = snapshots.write(meta(), iter(CHUNKS))
    assert marker.name == Snapshots.name(7, 2)
    assert (marker.index, marker.term) == (7, 2)
    assert marker.size == len(environment.disk.content(f"{FOLDER}/{marker.name}"))
    assert snapshots.describe(marker.name) == marker
    assert content(snapshots, marker) == (meta(), CHUNKS)


@settings(max_examples=60, deadline=None)
@given(st.lists(st.binary(max_size=3000), max_size=12))
def test_any_chunks_come_back(chunks: list[bytes]) -> None:
    _, snapshots = fresh()
    marker = snapshots.write(meta(), chunks)
    assert content(snapshots, marker) == (meta(), [chunk for chunk in chunks if chunk])


def test_an_unread_snapshot_can_be_closed(tmp_path: Path) -> None:
    snapshots = Snapshots(RealEnvironment(), str(tmp_path / "snapshots"), cluster="c")
    marker = snapshots.write(meta(), CHUNKS)
    _, chunks = snapshots.load(marker)
    path = str(tmp_path / "snapshots" / marker.name)
    assert path in opened()
    chunks.close()
    assert path not in opened()


def opened() -> list[str]:
    """Return the files that this process has open."""
    require_linux("/proc")
    links = [f"/proc/self/fd/{name}" for name in os.listdir("/proc/self/fd")]
    return [os.readlink(link) for link in links if os.path.islink(link)]


class CountingFile(RealFile):
    """File that records the most bytes that were written and not yet synced."""

    unsynced = most = 0

    def write(self, data: bytes) -> None:
        super().write(data)
        self.unsynced += len(data)
        self.most = max(self.most, self.unsynced)

    def sync(self) -> None:
        self.unsynced = 0


def test_a_large_snapshot_is_synced_while_it_is_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the journal's next sync waits for all of it."""
    files: list[CountingFile] = []

    def opened(path: str, *, create: bool = False) -> CountingFile:
        files.append(CountingFile(path, create))
        return files[-1]

    environment = RealEnvironment()
    monkeypatch.setattr(environment.disk, "open", opened)
    snapshots = Snapshots(environment, str(tmp_path / "snapshots"), cluster="c")
    marker = snapshots.write(meta(), [bytes(64 << 10)] * 80)
    size, written = marker.size, files[-1]
    assert written.most < 2 << 20 < size
    receive(snapshots, marker, Path(tmp_path, "snapshots", marker.name).read_bytes(), 128 << 10)
    received = files[-2]  # the last file was opened for verification
    assert 0 < received.most < 2 << 20


def test_a_large_file_is_freed_by_steps_and_not_while_it_is_downloaded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A file system with `discard` delays the journal for as long as it frees blocks."""
    monkeypatch.setattr(snapshots_module, "FREED_AT_ONCE", 1_000)
    environment, snapshots = fresh()
    old, new = (snapshots.write(meta(index), [bytes(4_500)]) for index in (7, 8))
    sizes: list[int] = []
    environment.disk.watch = lambda name, path, size: (
        sizes.append(size) if name == "truncate" else None
    )
    snapshots.begin_download(old.name)
    assert snapshots.sweep([new.name]) == []
    assert snapshots.describe(old.name) == old
    snapshots.end_download(old.name)
    assert snapshots.sweep([new.name]) == [old.name]
    assert sizes == [old.size - 1_000 * step for step in (1, 2, 3, 4)]
    assert environment.disk.list(FOLDER) == [new.name]


def test_names_sort_as_their_indices() -> None:
    names = [Snapshots.name(index, 1) for index in (9, 10, 99, 100, 2**63)]
    assert names == sorted(names)


def test_killed_at_every_operation_there_is_the_old_one_or_the_new_one() -> None:
    environment, snapshots = fresh()
    snapshots.write(meta(7), CHUNKS)
    first = environment.disk.operations + 1
    snapshots.write(meta(9), [b"new", *CHUNKS])
    seen = set()
    for number in range(first, environment.disk.operations + 1):
        for moment in ("before", "middle", "after"):
            for cut in (None, NothingKept(), Random(1), Random(2), Random(3)):
                environment, snapshots = fresh()
                old = snapshots.write(meta(7), CHUNKS)
                environment.disk.hook = kill_at(number, moment)
                killed(lambda s=snapshots: s.write(meta(9), [b"new", *CHUNKS]) and None)
                environment.disk.crash(cut, power=cut is not None)
                _, again = fresh(environment)
                assert content(again, old) == (meta(7), CHUNKS)
                name = Snapshots.name(9, 2)
                if name in environment.disk.list(FOLDER):
                    # The rename follows the sync, so even an unmarked file is complete.
                    whole = content(again, again.describe(name))
                    assert whole == (meta(9), [b"new", *CHUNKS])
                seen.add(name in environment.disk.list(FOLDER))
                again.sweep([old.name], newer=True)
                assert environment.disk.list(FOLDER) == [old.name]
    assert seen == {True, False}


def test_a_snapshot_that_was_reported_survives_a_power_cut() -> None:
    environment, snapshots = fresh()
    marker = snapshots.write(meta(), CHUNKS)
    environment.disk.crash(NothingKept(), power=True)
    assert content(fresh(environment)[1], marker) == (meta(), CHUNKS)


def test_received_in_pieces() -> None:
    environment, leader = fresh()
    marker = leader.write(meta(), CHUNKS)
    pieces = []
    offset = 0
    while offset < marker.size:
        pieces.append(leader.read(marker, offset, 1000))
        offset += len(pieces[-1])
    environment, follower = fresh()
    got = receive(follower, marker, b"".join(pieces), 1000)
    assert got == marker
    environment.disk.crash(NothingKept(), power=True)
    assert content(fresh(environment)[1], got) == (meta(), CHUNKS)


def test_a_damaged_transfer_is_discarded() -> None:
    environment, leader = fresh()
    marker = leader.write(meta(), CHUNKS)
    data = leader.read(marker, 0, marker.size)
    environment, follower = fresh()
    for at in (0, 9, 30, 1000, len(data) - 1):
        bad = bytearray(data)
        bad[at] ^= 1
        with pytest.raises(DataDamaged):
            receive(follower, marker, bytes(bad), 4096)
        assert environment.disk.list(FOLDER) == []
    for short in (b"", data[:-1]):
        with pytest.raises(DataDamaged):
            receive(follower, marker, short, 4096)
        assert environment.disk.list(FOLDER) == []
    with pytest.raises(ValueError, match="no snapshot"):
        follower.finish()
    assert receive(follower, marker, data, 4096) == marker


def test_another_snapshot_than_announced_is_dropped() -> None:
    _, leader = fresh()
    marker = leader.write(meta(7), CHUNKS)
    other = leader.write(meta(8), CHUNKS)
    _, follower = fresh()
    with pytest.raises(DataDamaged):
        receive(follower, marker, leader.read(other, 0, other.size), 4096)


def test_pieces_that_do_not_follow_are_refused() -> None:
    _, snapshots = fresh()
    marker = SnapshotMarker(7, 2, "../../etc/passwd", 100, 0)
    with pytest.raises(ValueError, match="do not follow"):
        snapshots.put(0, b"x")
    snapshots.begin(marker)
    snapshots.put(0, b"x" * 60)
    for offset in (0, 59, 61):
        with pytest.raises(ValueError, match="do not follow"):
            snapshots.put(offset, b"x")
    with pytest.raises(ValueError, match="announced"):
        snapshots.put(60, b"x" * 41)


def test_a_name_from_another_node_is_not_a_path() -> None:
    environment, leader = fresh()
    marker = leader.write(meta(), CHUNKS)
    environment, follower = fresh()
    strange = SnapshotMarker(7, 2, "../../etc/passwd", marker.size, marker.crc)
    got = receive(follower, strange, leader.read(marker, 0, marker.size), 4096)
    assert got == marker
    assert environment.disk.list(FOLDER) == [marker.name]


def test_a_new_transfer_takes_the_place_of_the_old_one() -> None:
    environment, leader = fresh()
    marker = leader.write(meta(), CHUNKS)
    environment, follower = fresh()
    follower.begin(SnapshotMarker(9, 9, "", 100, 0))
    follower.put(0, b"half")
    assert receive(follower, marker, leader.read(marker, 0, marker.size), 50_000) == marker
    follower.begin(marker)
    follower.abandon()
    follower.abandon()
    assert environment.disk.list(FOLDER) == [marker.name]


def test_killed_while_receiving() -> None:
    _, leader = fresh()
    marker = leader.write(meta(), CHUNKS)
    data = leader.read(marker, 0, marker.size)
    environment, follower = fresh()
    first = environment.disk.operations + 1
    receive(follower, marker, data, 20_000)
    for number in range(first, environment.disk.operations + 1):
        for cut in (None, NothingKept(), Random(4)):
            environment, follower = fresh()
            environment.disk.hook = kill_at(number, "after")
            killed(lambda f=follower: receive(f, marker, data, 20_000) and None)
            environment.disk.crash(cut, power=cut is not None)
            _, again = fresh(environment)
            if marker.name in environment.disk.list(FOLDER):
                assert content(again, marker) == (meta(), CHUNKS)
            assert receive(again, marker, data, 20_000) == marker


def test_sweep_keeps_newer_files() -> None:
    environment, snapshots = fresh()
    names = [snapshots.write(meta(index), CHUNKS).name for index in (5, 10, 15)]
    environment.disk.open(f"{FOLDER}/snapshot-{3:020d}-1.snap.tmp", create=True)
    environment.disk.open(f"{FOLDER}/snapshot-{20:020d}-1.snap.tmp", create=True)
    environment.disk.open(f"{FOLDER}/notes.txt", create=True)
    assert len(snapshots.sweep([])) == 0
    assert snapshots.sweep([names[1]]) == [f"snapshot-{3:020d}-1.snap.tmp", names[0]]
    assert snapshots.sweep([names[1]], newer=True) == [names[2], f"snapshot-{20:020d}-1.snap.tmp"]
    assert environment.disk.list(FOLDER) == ["notes.txt", names[1]]
    assert snapshots.sweep([], newer=True) == [names[1]]


def test_a_snapshot_that_is_gone() -> None:
    environment, snapshots = fresh()
    marker = snapshots.write(meta(), CHUNKS)
    environment.disk.remove(f"{FOLDER}/{marker.name}")
    with pytest.raises(DataMissing):
        snapshots.load(marker)
    with pytest.raises(DataMissing):
        snapshots.describe(marker.name)


def test_another_file_under_a_marked_name() -> None:
    environment, snapshots = fresh()
    marker = snapshots.write(meta(), CHUNKS)
    snapshots.write(meta(), [b"other"])
    found, chunks = snapshots.load(marker)
    with pytest.raises(DataDamaged, match="marked"):
        list(chunks)
    environment.disk.rename(
        f"{FOLDER}/{snapshots.write(meta(8), CHUNKS).name}", f"{FOLDER}/{marker.name}"
    )
    with pytest.raises(DataDamaged, match="ends at 8"):
        snapshots.load(marker)
    assert found.index == 7


def test_bytes_that_follow_the_end_are_damage() -> None:
    environment, snapshots = fresh()
    marker = snapshots.write(meta(), CHUNKS)
    file = environment.disk.open(f"{FOLDER}/{marker.name}")
    file.seek(marker.size)
    file.write(b"\0")
    with pytest.raises(DataDamaged) as error:
        snapshots.describe(marker.name)
    assert error.value.fields["offset"] == marker.size


def test_another_cluster_and_a_newer_format_refuse(monkeypatch: pytest.MonkeyPatch) -> None:
    environment, snapshots = fresh()
    marker = snapshots.write(meta(), CHUNKS)
    with pytest.raises(ConfigInvalid):
        Snapshots(environment, FOLDER, cluster="other").load(marker)
    monkeypatch.setattr(snapshot_file, "FORMAT", 9)
    with pytest.raises(UnknownFormat):
        snapshots.load(marker)


def test_a_full_disk_leaves_nothing() -> None:
    environment, snapshots = fresh()
    old = snapshots.write(meta(), CHUNKS)
    environment.disk.capacity = environment.disk.used() + 1000
    with pytest.raises(OSError, match="space"):
        snapshots.write(meta(9), CHUNKS)
    assert environment.disk.list(FOLDER) == [old.name]
