"""The snapshot folder. A file is written under a temporary name, synced and then renamed.

The journal marks a snapshot only after `write` or `finish` has returned, and a node loads the
newest marked one. Files are transferred unmodified, so sender and receiver have the same bytes and
CRC.
"""

import re
from collections import Counter
from collections.abc import Generator, Iterable
from dataclasses import dataclass, replace
from typing import Final

from raftcoord.consensus.environment import Environment, File
from raftcoord.consensus.storage.folders import make_folder
from raftcoord.consensus.storage.records import SnapshotMarker
from raftcoord.consensus.storage.recovery import damaged
from raftcoord.consensus.storage.snapshot_file import SYNC_EVERY, Reader, SnapshotMeta, write_all
from raftcoord.errors import ConfigInvalid, DataDamaged, UnknownFormat

__all__ = ["SnapshotMeta", "Snapshots"]

_TEMPORARY: Final = ".tmp"
_NAME: Final = re.compile(r"snapshot-([^-]*)(?:-\d+-(\d+))?")
FREED_AT_ONCE: Final = 8 << 20
"""Bytes of a removed file freed per step. On a file system mounted with `discard`, freeing 107 MB
at once delayed a journal record by 31 to 40 ms; in steps, by 7 to 19 ms.
"""


@dataclass(slots=True)
class _Incoming:
    marker: SnapshotMarker
    file: File
    path: str
    end: int = 0


class Snapshots:
    """The snapshot files of one node, all in one folder. Every method may block."""

    def __init__(self, environment: Environment, path: str, *, cluster: str) -> None:
        self._disk = environment.disk
        self.folder = path
        self._cluster = cluster
        self._incoming: _Incoming | None = None
        self._downloads: Counter[str] = Counter()
        make_folder(self._disk, path)

    @staticmethod
    def name(index: int, term: int, previous: SnapshotMarker | None = None) -> str:
        """Return the file name of the snapshot that ends at (index, term).

        It differs from the name of `previous`, even at the same index: equal states may have
        different bytes, and a marked file must stay until its successor is marked.
        """
        if previous is None or previous.index != index:
            return f"snapshot-{index:020d}-{term}.snap"
        return f"snapshot-{index:020d}-{term}-{_sort_key(previous.name)[1] + 1}.snap"

    def path(self, marker: SnapshotMarker) -> str:
        """Return the path of a snapshot's file."""
        return f"{self.folder}/{marker.name}"

    def write(
        self, meta: SnapshotMeta, chunks: Iterable[bytes], name: str | None = None
    ) -> SnapshotMarker:
        """Write a snapshot atomically and durably, by default under its usual name.

        Raises:
            OSError: the disk is full or has failed. No file is left under the snapshot's name.
        """
        name = name or self.name(meta.index, meta.term)
        temporary = f"{self.folder}/{name}{_TEMPORARY}"
        file = self._create(temporary)
        try:
            size, crc = write_all(file, meta, chunks)
            file.sync()
        except OSError:
            file.close()
            self._disk.remove(temporary)
            raise
        file.close()
        self._publish(temporary, name)
        return SnapshotMarker(meta.index, meta.term, name, size, crc)

    def describe(self, name: str) -> SnapshotMarker:
        """Verify a whole file and return its marker.

        Raises:
            DataMissing, DataDamaged, UnknownFormat, ConfigInvalid: see `load`.
        """
        reader = Reader(self._disk.open, f"{self.folder}/{name}")
        try:
            meta = reader.meta(self._cluster)
            for _ in reader.chunks():
                pass
        finally:
            reader.close()
        return SnapshotMarker(meta.index, meta.term, name, reader.offset, reader.crc)

    def load(self, marker: SnapshotMarker) -> tuple[SnapshotMeta, Generator[bytes, None, None]]:
        """Return the metadata and chunks of a marked snapshot.

        The caller must close the generator. It raises DataDamaged at the first corrupt chunk, or at
        the end if the file does not match the marker. The earlier chunks must then be discarded.

        Raises:
            DataMissing: the file does not exist.
            DataDamaged: the file is invalid. The error has the fields `file` and `offset`.
            UnknownFormat: a newer version wrote the file.
            ConfigInvalid: the snapshot belongs to another cluster.
        """
        path = self.path(marker)
        reader = Reader(self._disk.open, path)
        try:
            meta = reader.meta(self._cluster)
            if (meta.index, meta.term) != (marker.index, marker.term):
                raise damaged(path, 0, f"it ends at {meta.index}, the mark says {marker.index}")
        except BaseException:
            reader.close()
            raise
        chunks = _verified(reader, marker)
        next(chunks)
        return meta, chunks

    def read(self, marker: SnapshotMarker, offset: int, size: int) -> bytes:
        """Read up to `size` raw bytes from `offset`, for a transfer."""
        file = self._disk.open(self.path(marker))
        try:
            return file.read(offset, size)
        finally:
            file.close()

    def begin_download(self, name: str) -> None:
        """Keep a file until `end_download`. Call it on the loop, before a job opens the file."""
        self._downloads[name] += 1

    def end_download(self, name: str) -> None:
        """Allow the next `sweep` to remove the file."""
        self._downloads[name] -= 1

    # Receiving: one file at a time, sequentially.

    def begin(self, marker: SnapshotMarker) -> None:
        """Start receiving a snapshot, abandoning any unfinished one."""
        self.abandon()
        path = f"{self.folder}/{self.name(marker.index, marker.term)}.in{_TEMPORARY}"
        self._incoming = _Incoming(marker, self._create(path), path)

    def put(self, offset: int, data: bytes) -> None:
        """Append received bytes.

        Raises:
            ValueError: they are out of order or exceed the announced size.
        """
        incoming = self._incoming
        if incoming is None or offset != incoming.end:
            raise ValueError(f"{len(data)} bytes for offset {offset} of a snapshot do not follow")
        if offset + len(data) > incoming.marker.size:
            raise ValueError(f"more than the {incoming.marker.size} bytes announced")
        incoming.file.write(data)
        incoming.end += len(data)
        if incoming.end // SYNC_EVERY > offset // SYNC_EVERY:
            incoming.file.sync()

    def finish(self) -> SnapshotMarker:
        """Verify the received file and durably give it its final name.

        Raises:
            DataDamaged: the file does not match its marker, and has been removed.
            ValueError: no snapshot is being received.
        """
        incoming = self._incoming
        if incoming is None:
            raise ValueError("no snapshot is being received")
        marker = incoming.marker
        incoming.file.sync()
        try:
            meta, chunks = self.load(replace(marker, name=incoming.path.rpartition("/")[2]))
            for _ in chunks:
                pass
        except (DataDamaged, UnknownFormat, ConfigInvalid):
            self.abandon()
            raise
        incoming.file.close()
        self._incoming = None
        name = self.name(meta.index, meta.term)
        self._publish(incoming.path, name)
        return replace(marker, name=name)

    def abandon(self) -> None:
        """Remove the partly received file, if any."""
        if self._incoming is not None:
            incoming, self._incoming = self._incoming, None
            incoming.file.close()
            self._disk.remove(incoming.path)

    def sweep(self, keep: Iterable[str], *, newer: bool = False) -> list[str]:
        """Remove the snapshots that are older than the newest in `keep`. Return their names.

        Files in `keep` and files being downloaded always stay.

        Args:
            newer: remove newer files too. Safe only at startup: later, they may be in progress or
                not yet marked.
        """
        kept = {*keep}
        newest = max(kept, key=_sort_key, default=None)
        removed = []
        for name in self._disk.list(self.folder):
            ours = name.startswith("snapshot-") and name.endswith((".snap", _TEMPORARY))
            older = newest is not None and _sort_key(name) < _sort_key(newest)
            unused = name not in kept and not self._downloads[name]
            if ours and unused and (newer or older):
                self._remove(f"{self.folder}/{name}")
                removed.append(name)
        return removed

    def _remove(self, path: str) -> None:
        """Remove a file that has no readers, freeing its blocks in steps."""
        file = self._disk.open(path)
        try:
            self._disk.remove(path)
            for size in range(file.size() - FREED_AT_ONCE, 0, -FREED_AT_ONCE):
                file.truncate(size)
                file.sync()
        finally:
            file.close()

    def _create(self, path: str) -> File:
        if self._disk.exists(path):
            self._disk.remove(path)
        return self._disk.open(path, create=True)

    def _publish(self, temporary: str, name: str) -> None:
        self._disk.rename(temporary, f"{self.folder}/{name}")
        self._disk.sync_dir(self.folder)


def _sort_key(name: str) -> tuple[str, int]:
    """Return a file's index, which has a fixed width, and how often it was written again."""
    found = _NAME.match(name)
    return ("", 0) if found is None else (found[1], int(found[2] or 0))


def _verified(reader: Reader, marker: SnapshotMarker) -> Generator[bytes, None, None]:
    try:
        yield b""  # consumed by `load`: an unstarted generator would not close the file
        yield from reader.chunks()
        if (reader.offset, reader.crc) != (marker.size, marker.crc):
            raise damaged(reader.path, reader.offset, "it is not the file that was marked")
    finally:
        reader.close()
