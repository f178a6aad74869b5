"""Creating a journal's first file, and reopening a recovered journal for writing."""

import logging
from zlib import crc32

from raftcoord.consensus.environment import Disk, File
from raftcoord.consensus.storage import records, segments
from raftcoord.consensus.storage.contents import Contents
from raftcoord.consensus.storage.folders import make_folder
from raftcoord.consensus.storage.preallocation import Segment, prepare
from raftcoord.consensus.storage.records import Entry, Kind, SnapshotMarker
from raftcoord.consensus.storage.recovery import Recovered
from raftcoord.consensus.storage.segments import Owner
from raftcoord.consensus.storage.verification import StoredFile

_log = logging.getLogger("raftcoord.consensus")


def create_first_file(
    disk: Disk,
    folder: str,
    owner: Owner,
    base: list[Entry],
    commit: int,
    segment_bytes: int,
    snapshot: SnapshotMarker | None = None,
    number: int = 1,
    salt: int = 0,
) -> None:
    """Write a journal's first file atomically.

    Args:
        number: the file's number. If it exceeds the numbers of an existing journal, the new journal
            replaces that one.
        salt: see `Journal.folder_id`.

    Raises:
        Inconsistent: the entries are not consecutive, or end before the commit index.
    """
    _, first_index, _ = base[0]
    contents = Contents(first_index)
    contents.salt = salt
    needed = sum(len(command) + 64 for command, _, _ in base) + 256
    data, size = segments.first_bytes(contents, owner, (0, 0), number, needed, segment_bytes)
    start = records.seed(owner.cluster, owner.node, number)
    steps = [(Kind.ENTRY, records.entry(*entry)) for entry in base]
    steps.append((Kind.COMMIT, records.number(commit)))
    if snapshot is not None:
        steps.append((Kind.SNAPSHOT, records.snapshot(snapshot)))
    for kind, payload in steps:
        contents.replay(kind, payload)
        data += records.encode(kind, payload, len(data), start)
    data += records.synced(len(data), start)
    make_folder(disk, folder)
    _write_atomically(disk, folder, number, data, size)


def reopen(disk: Disk, folder: str, found: Recovered, segment_bytes: int) -> Segment:
    """Make the recovered records durable and return the segment to append to.

    If recovery dropped the tail, this starts a new file and updates `found`. The dropped bytes stay
    on disk and are never read again.
    """
    last = Segment(folder, found.number, found.header.size)
    last.allocated = last.size
    last.file = disk.open(last.path)
    _make_durable(last.file, found)
    if found.number > 1 and not found.header.previous:
        disk.sync_dir(folder)  # a crash may have followed the rename that replaced a journal
    if found.cut == "damaged":
        _log.error("%s is damaged from byte %d on: dropping its last records", last.path, found.end)
    else:
        _remove(disk, found.leftovers)
    if found.cut == "no":
        return last
    last.file.close()
    contents = found.contents
    contents.abstains = contents.abstains or found.cut == "damaged"
    found.highest += 1
    previous = (found.number, found.end)
    owner = found.header.owner
    data, size = segments.first_bytes(contents, owner, previous, found.highest, 0, segment_bytes)
    _write_atomically(disk, folder, found.highest, data, size)
    if found.cut == "damaged":
        # Until the new header records the loss, these files are the only evidence of it.
        _remove(disk, found.leftovers)
    found.number, found.end = found.highest, len(data)
    contents.begin(found.number)
    segment = Segment(folder, found.number, size)
    segment.allocated = size
    segment.file = disk.open(segment.path)
    found.files[found.number] = StoredFile(segment.path, size, len(data), crc32(data))
    return segment


def _make_durable(file: File, found: Recovered) -> None:
    """Rewrite and sync the records after the last sync marker.

    A killed process leaves unsynced records in the page cache. After a failed sync, the kernel even
    treats them as clean (Rebello et al., "Can Applications Recover from fsync Failures?", ATC
    2020). Rewriting covers both cases.
    """
    data = file.read(0, found.end)
    owner = found.header.owner
    seed = records.seed(owner.cluster, owner.node, found.number)
    start = records.last_synced(data, 0, seed) or 0
    file.seek(start)
    file.write(data[start:])
    file.sync()


def _write_atomically(disk: Disk, folder: str, number: int, data: bytes, size: int) -> None:
    path = f"{folder}/{segments.name(number)}"
    temporary = f"{path}.tmp"
    file = prepare(disk, folder, temporary, None, size)
    file.write(data)
    file.sync()
    file.close()
    disk.rename(temporary, path)
    disk.sync_dir(folder)


def _remove(disk: Disk, paths: list[str]) -> None:
    for path in paths:
        disk.remove(path)
