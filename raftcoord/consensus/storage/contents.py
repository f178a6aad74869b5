"""In-memory state of a journal: log, term, vote, commit index and snapshot marker.

The same object is built by replay at startup and updated as records are written, so the two always
agree. A record that contradicts earlier ones is treated as corruption and never skipped.
"""

from struct import error as ShortPayload

from raftcoord.consensus.storage import records
from raftcoord.consensus.storage.records import Entry, Kind, SnapshotMarker

PLACEHOLDER = b"\x01" + bytes(8)
"""Command of the entry that stands for everything in a snapshot: a no-op at cluster time 0."""


class Inconsistent(Exception):
    """Error for a well-formed record that contradicts earlier records."""


class Contents:
    """State that results from all records so far.

    Attributes:
        abstains, began_late: see `Journal`.
        salt: see `Journal.folder_id`.
        entries: the log. The list is changed in place and never replaced.
        starts: by file number, the lowest index from which all live entries are stored in that file
            or a later one. Earlier files are needed only for lower indices.
    """

    __slots__ = (
        "abstains",
        "began_late",
        "boot",
        "commit",
        "entries",
        "floor",
        "salt",
        "snapshot",
        "starts",
        "term",
        "vote",
    )

    def __init__(self, first: int) -> None:
        """Create an empty log that starts at index `first`."""
        self.entries: list[Entry] = []
        self.floor = first
        self.term = 0
        self.vote: str | None = None
        self.commit = 0
        self.snapshot: SnapshotMarker | None = None
        self.abstains = False
        self.began_late = False
        self.boot = 0
        self.salt = 0
        self.starts: dict[int, int] = {}

    @property
    def next(self) -> int:
        """Index of the entry that would be added next."""
        return self.entries[-1][1] + 1 if self.entries else self.floor

    @property
    def last(self) -> int:
        """Index of the log's last entry."""
        return self.next - 1

    def heal(self) -> None:
        """End the abstention, whatever its cause."""
        self.abstains = False
        self.began_late = False

    def begin(self, number: int) -> None:
        """Record that the file `number` starts at the next entry."""
        self.starts[number] = self.next

    def truncate(self, index: int) -> None:
        """Delete the entries from `index` on."""
        if not self.commit < index <= self.next:
            raise Inconsistent(f"cut from {index} on, with {self.commit} of {self.last} committed")
        if self.entries and index > self.entries[0][1]:
            del self.entries[index - self.entries[0][1] :]
        else:
            self.entries.clear()
            self.floor = index
        self._lower(index)

    def reset(self, index: int, term: int, keep: bool) -> None:
        """Restart the log at (index, term). With `keep`, retain the later entries."""
        first = self.entries[0][1] if self.entries else self.next
        if not keep:
            self.entries[:] = [(PLACEHOLDER, index, term)]
            self._lower(index)
        elif index > self.last:
            raise Inconsistent(f"the log starts over at {index}, which is not in it")
        elif first <= index:
            del self.entries[: index - first]
        elif first == index + 1:
            self.entries.insert(0, (PLACEHOLDER, index, term))
        # Otherwise the entries in between were in files since removed; a later record covers them.
        self.commit = max(self.commit, index)

    def _lower(self, index: int) -> None:
        for number, start in self.starts.items():
            if start > index:
                self.starts[number] = index

    def drop_files(self, index: int, newest: int) -> list[int]:
        """Stop tracking the files before `newest` that hold no entry from `index` on.

        Returns:
            Their numbers, oldest first.
        """
        kept = max(
            (n for n, start in self.starts.items() if start <= index and n <= newest), default=0
        )
        dropped = [number for number in self.starts if number < kept]
        for number in dropped:
            del self.starts[number]
        return dropped

    def holds(self, index: int, term: int) -> bool:
        """Return whether the log contains the entry (index, term)."""
        if not self.entries:
            return False
        at = index - self.entries[0][1]
        return 0 <= at < len(self.entries) and self.entries[at][2] == term

    def replay(self, kind: int, payload: bytes) -> None:
        """Apply one record.

        Raises:
            Inconsistent: the record is malformed or contradicts earlier ones.
        """
        try:
            self._replay(kind, payload)
        except (ShortPayload, UnicodeDecodeError) as error:
            raise Inconsistent(f"a record of type {kind:#x} is malformed: {error}") from error

    def _replay(self, kind: int, payload: bytes) -> None:
        if kind == Kind.ENTRY:
            index, term = records.ENTRY_FIELDS.unpack_from(payload)
            if index != self.next:
                raise Inconsistent(f"found entry {index}, expected {self.next}")
            self.entries.append((payload[records.ENTRY_FIELDS.size :], index, term))
        elif kind == Kind.COMMIT:
            commit = records.read_number(payload)
            if not self.commit <= commit <= self.last:
                raise Inconsistent(f"commit index {commit} outside {self.commit} to {self.last}")
            self.commit = commit
        elif kind == Kind.VOTE:
            term, vote = records.read_vote(payload)
            if term < self.term:
                raise Inconsistent(f"term {term} after term {self.term}")
            self.term, self.vote = term, vote
        elif kind == Kind.TRUNCATE:
            self.truncate(records.read_number(payload))
        elif kind == Kind.SNAPSHOT:
            self.snapshot = records.read_snapshot(payload)
        elif kind == Kind.RESET:
            self.reset(*records.read_reset(payload))
        elif kind == Kind.BOOT:
            self.boot = records.read_number(payload)
        elif kind == Kind.HEALED:
            self.heal()
        elif kind != Kind.SYNCED:
            raise Inconsistent(f"a record of the unknown type {kind:#x}")
