"""A file that replaces all files of a running node's journal.

Compaction cannot get rid of a damaged file that holds the term, the vote or an uncommitted entry.
So the node writes these from memory into a file without a predecessor, which starts a new journal:
recovery ignores all files with lower numbers. Every released version reads such a file.

The file gets its name only once it is complete and synced. A crash before the rename leaves the old
journal as it was, and the next start removes the temporary file.
"""

from collections.abc import Sequence
from operator import itemgetter
from typing import NamedTuple

from raftcoord.consensus.environment import Disk, File
from raftcoord.consensus.storage import records
from raftcoord.consensus.storage.records import Entry, Kind


class Replacement(NamedTuple):
    """An allocated, blank file of `size` bytes under a temporary name."""

    path: str
    file: File
    size: int
    restorations: int
    """`DataFolders.restorations` at the allocation. If that grows, the file may be gone."""

    def publish(
        self, disk: Disk, path: str, header: bytes, entries: Sequence[Entry], seed: int
    ) -> bytes:
        """Write the file, and durably rename it to `path`. Blocks. Return the written bytes."""
        data = bytearray(header)
        for entry in entries:
            data += records.encode(Kind.ENTRY, records.entry(*entry), len(data), seed)
        written = bytes(data + records.synced(len(data), seed))
        assert len(written) == written_size(header, entries), "later records have their offsets"
        self.file.write(written)
        self.file.sync()
        disk.rename(self.path, path)
        disk.sync_dir(path.rpartition("/")[0])
        return written

    def discard(self, disk: Disk) -> None:
        """Remove the unused file. Blocks."""
        self.file.close()
        disk.remove(self.path)


def written_size(header: bytes, entries: Sequence[Entry]) -> int:
    """Return the number of bytes that `Replacement.publish` writes."""
    commands = sum(map(len, map(itemgetter(0), entries)))
    return len(header) + commands + records.ENTRY_OVERHEAD * len(entries) + records.SYNCED_SIZE
