"""Verification of backups, and snapshots on demand."""

import asyncio
from collections.abc import Iterable
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftcoord.consensus.bootstrap import backups
from raftcoord.consensus.environment import RealEnvironment, RealFile
from raftcoord.consensus.storage.snapshot_file import SnapshotMeta, write_all
from raftcoord.errors import DataDamaged, DataMissing, UnknownFormat
from tests.consensus.harness.scenarios import led_by_a

META = SnapshotMeta("prod", 7, 2, b"members", 1_000)
CHUNKS = [b"some state", b"and more of it" * 9]


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    path = tmp_path / "kept.snap"
    file = RealFile(str(path), create=True)
    write_all(file, META, CHUNKS)
    file.close()
    path.chmod(0o400)  # a backup may be read-only
    return path


def taken(path: Path) -> list[bytes]:
    chunks: list[bytes] = []

    def take(found: Iterable[bytes]) -> None:
        chunks.extend(found)

    backups.read(str(path), take)
    return chunks


def test_a_backup_yields_its_chunks_and_metadata(backup: Path) -> None:
    assert taken(backup) == CHUNKS
    found = backups.read(str(backup), next)  # stopping early must not skip verification
    assert (found.meta, found.size) == (META, backup.stat().st_size)
    with pytest.raises(DataMissing, match="there is no snapshot"):
        taken(backup.with_name("other"))


def test_a_changed_byte_and_a_missing_one_are_found(backup: Path) -> None:
    whole, other = backup.read_bytes(), backup.with_name("other")
    changed = [whole[:at] + bytes([whole[at] ^ 4]) + whole[at + 1 :] for at in range(len(whole))]
    for data in (*changed, *(whole[:end] for end in range(len(whole))), whole + b"\0"):
        other.write_bytes(data)
        with pytest.raises((DataDamaged, UnknownFormat)):
            taken(other)
        with pytest.raises((DataDamaged, UnknownFormat)):
            backups.read(str(other), lambda chunks: next(iter(chunks), None))


async def download(path: Path, snapshots: Mock) -> tuple[int, bytes]:
    """Return the size and bytes of a backup that omits the second chunk, in many empty steps."""
    path.chmod(0o600)  # as a node creates its snapshots
    file = await backups.Download.open(RealEnvironment(), snapshots, str(path), Mock(), 7)
    size = await file.prepare(lambda chunks: [*[b""] * 100, *list(chunks)[:1]])
    data = b""
    while part := await file.read(10):
        data += part
    file.close()
    return size, data


def test_a_download_is_a_valid_file_of_the_announced_size(backup: Path) -> None:
    size, data = asyncio.run(download(backup, Mock()))
    backup.with_name("other").write_bytes(data)
    assert (size, taken(backup.with_name("other"))) == (len(data), CHUNKS[:1])


def test_a_damaged_snapshot_is_not_sent_with_new_checksums(backup: Path) -> None:
    other, snapshots = backup.with_name("other"), Mock()
    other.write_bytes(backup.read_bytes().replace(b"some", b"same"))
    with pytest.raises(DataDamaged):
        asyncio.run(download(other, snapshots))
    snapshots.end_download.assert_called_once()


def test_a_requested_snapshot_includes_the_requested_index() -> None:
    world = led_by_a()
    world.propose("A", "first")
    world.pump(rounds=2)
    found: list[int | None] = []

    def want(index: int) -> None:
        world["A"].snapshotter.snapshot_with(
            index, lambda it: found.append(None if it is None else it.index)
        )

    want(world["A"].core.applied)
    want(1)
    world.pump(rounds=2)
    first = world["A"].core.applied
    assert found == [first, first]
    want(first)
    world.propose("A", "second")
    world.pump(rounds=2)
    assert found[2:] == [first], "the same one"
    world.disks["A"].capacity = world.disks["A"].used()
    want(world["A"].core.applied)
    world.pump(rounds=2)
    assert found[3:] == [None], "there is no room for it"
