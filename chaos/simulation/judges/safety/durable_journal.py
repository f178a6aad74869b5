"""The durable part of one member's journal: the minimum that would survive a power cut now.

Each record is read from the simulated disk once per process, when it becomes durable. Only the
record codec is shared with the server; the server's own view of durability is not consulted.
"""

from __future__ import annotations

from typing import Any, cast

from chaos.simulation.judges.base import ELECTIONS
from chaos.simulation.judges.safety.allowances import counts_as_durable
from chaos.simulation.violation import Violation
from raftcoord.consensus.storage import records, segments
from raftcoord.consensus.storage.records import Kind
from raftcoord.consensus.storage.segments import Header

Votes = dict[tuple[int | None, int], str]
"""(incarnation, term) → the candidate in a member's durable vote record."""

_FOLDER = "data"
_SYNCED = b"\x0esynced\xf1"
_HEAD = records.HEAD.size
_BEGIN = 64
"""A written segment has a non-zero byte within this many bytes of its start."""


class DurableJournal:
    """Incremental reader of one data directory's journal.

    Args:
        disk: the member's disk.
        votes: shared by the member's processes, so that a restart cannot hide a second vote.

    Attributes:
        terms: index → term of each durable entry.
        covered: entries up to this index are in a durable snapshot, or may be in an unreadable
            segment.
        incarnation: the data directory's incarnation; None if there is no journal.
        newest_entry: highest (term, index) that the process has had in memory; the caller sets it.
        newest_term: highest term that the process has had in memory; the caller sets it.
    """

    def __init__(self, disk: Any, votes: Votes) -> None:
        self.terms: dict[int, int] = {}
        self.covered = -1
        self.incarnation: int | None = None
        self.newest_entry = (0, 0)
        self.newest_term = 0
        self._votes = votes
        self._owner: tuple[str, int] | None = None
        self._ballot: tuple[int, str | None] = (0, None)
        """The last term and vote that were read."""
        self._snapshot: str | None = None
        self._broken = False
        self._headless = False
        self._is_displaced = False
        self._disk = disk
        self._life = disk.life
        self._files: dict[int, Any] = {}
        self._synced = self._listed = True
        self._number = 0
        self._offset = 0
        self._seed = 0

    @property
    def damaged(self) -> bool:
        """Whether a durable record is unreadable or out of reach, so that others are unknown."""
        return self._broken or self._headless or self._is_displaced

    def holds(self, index: int, term: int) -> bool:
        """Return whether the entry is durable, assuming so if corruption may hide it."""
        if index <= self.covered or self.terms.get(index) == term:
            return True
        was_in_memory = (term, index) <= self.newest_entry
        return counts_as_durable(is_damaged=self.damaged, was_in_memory=was_in_memory)

    def voted(self, term: int, candidate: str) -> bool:
        """Return whether the vote is durable, assuming so if corruption may hide it."""
        if self._votes.get((self.incarnation, term)) == candidate:
            return True
        return counts_as_durable(is_damaged=self.damaged, was_in_memory=term <= self.newest_term)

    def check_remembers(self, term: int, vote: str | None, place: str) -> None:
        """Check that a later copy of the term and vote has lost neither (Raft paper, figure 2).

        Args:
            place: where the copy is, for the message.
        """
        durable_term, durable_vote = self._ballot
        if term < durable_term:
            raise Violation(ELECTIONS, f"{place} goes back from term {durable_term} to {term}")
        if term == durable_term and durable_vote and not vote:
            raise Violation(ELECTIONS, f"{place} lacks the vote for {durable_vote} in term {term}")

    def needs(self, path: str) -> bool:
        """Return whether the file is the marked snapshot, or the newest segment with records."""
        self.refresh()
        name = path.rpartition("/")[2]
        if self.damaged or self.incarnation is None:
            return False
        return name in (self._snapshot, segments.name(self._number))

    def changed(self, operation: str) -> None:
        """Note a disk operation."""
        if operation == "sync":
            self._synced = True
        elif operation == "sync_dir":
            self._synced = self._listed = True

    def refresh(self) -> None:
        """Read the records that became durable since the last call."""
        # Until the member has recovered its folder, `faults.folders` checks what a restart finds.
        self._is_displaced = self._disk.displaced_in == self._life
        if self._is_displaced or not self._synced:
            return
        if self._listed:
            self._list()
        self._synced = self._listed = False
        if self._number not in self._files and self._following() is None:
            # This segment and the next were both filled and removed since the last call.
            self.incarnation = None
            self.terms.clear()
        if self.incarnation is None and not self._begin():
            return
        while True:
            self._read()
            following = self._following()
            if following is None:
                # A later segment with a corrupted header hides its records and all after them.
                self._headless = any(
                    number > self._number and any(image.data[:_BEGIN])
                    for number, image in self._files.items()
                )
                return
            self._enter(*following)

    def _list(self) -> None:
        """List the segments that have a durable directory entry."""
        names = self._disk._durable_names
        prefix = f"{_FOLDER}/journal/"
        self._files = {
            number: inode.durable
            for path, inode in names.items()
            if inode is not None
            and path.startswith(prefix)
            and (number := segments.number_of(path[len(prefix) :])) is not None
        }

    def _header(self, number: int) -> tuple[Header, int] | None:
        data = bytes(self._files[number].data[: segments.HEADER_LIMIT])
        return segments.decode_header(data, number, str(number))

    def _begin(self) -> bool:
        """Read the segment chain up to its last segment. Return False if there is none."""
        headers = {n: found for n in self._files if (found := self._header(n)) is not None}
        if not headers:
            # A journal with its only header corrupted exists but is unreadable.
            self._broken = any(any(image.data) for image in self._files.values())
            return False
        chain = [max(headers)]
        while (previous := headers[chain[0]][0].previous) in headers:
            chain.insert(0, previous)
        oldest = headers[chain[0]][0]
        if oldest.previous in self._files:
            # The previous segment's header is corrupted, so its entries are unreadable.
            self.covered = max(self.covered, oldest.next - 1)
        for number in chain:
            self._enter(number, *headers[number])
            if number != chain[-1]:
                self._read()
        return True

    def _enter(self, number: int, header: Header, offset: int) -> None:
        """Continue reading in this segment."""
        if self.incarnation is None or not header.previous:
            self.incarnation = header.incarnation
            self.terms.clear()
            self._note_snapshot(header.snapshot)
        owner = (header.node, header.incarnation)
        if owner != self._owner or number <= self._number:  # another journal, or a second reading
            self._owner, self._ballot = owner, (0, None)
        self._vote(
            header.term, header.vote, f"the header of journal file {number} of {header.node}"
        )
        self._broken = False
        self._number, self._offset = number, offset
        self._seed = records.seed(header.cluster, header.node, number)

    def _following(self) -> tuple[int, Header, int] | None:
        """Return the segment that continues the current one, or replaces the whole journal."""
        later = [number for number in self._files if number > self._number]
        for number in sorted(later) if later else ():
            found = self._header(number)
            if found is not None and found[0].previous in (self._number, 0):
                return number, *found
        return None

    def _read(self) -> None:
        """Read the rest of the current segment."""
        image = self._files.get(self._number)
        if image is None:
            return
        # The data is only sliced and searched, so a bytearray works too.
        data, seed = cast(bytes, image.data), self._seed
        while True:
            record = records.decode(data, self._offset, seed)
            if record is not None:
                self._apply_record(*record)
                self._offset += records.OVERHEAD + len(record[1])
            elif not any(data[self._offset : self._offset + _HEAD]):
                self._broken = False
                return
            else:
                again = self._next_marker(data)
                if again is None:
                    self._broken = True
                    return
                self._offset = again

    def _next_marker(self, data: bytes) -> int | None:
        """Return the offset of the first sync marker after a corrupted record."""
        at = self._offset
        while (at := data.find(_SYNCED, at + 1)) >= 0:
            found = at - _HEAD
            if found > self._offset and records.decode(data, found, self._seed) is not None:
                return found
        return None

    def _apply_record(self, kind: int, payload: bytes) -> None:
        if kind == Kind.ENTRY:
            index, term = records.ENTRY_FIELDS.unpack_from(payload)
            self.terms[index] = term
        elif kind == Kind.TRUNCATE:
            cut = records.read_number(payload)
            self.terms = {index: term for index, term in self.terms.items() if index < cut}
        elif kind == Kind.VOTE:
            self._vote(*records.read_vote(payload), f"a record in journal file {self._number}")
        elif kind == Kind.SNAPSHOT:
            self._note_snapshot(records.read_snapshot(payload))
        elif kind == Kind.RESET:
            index, term, keep = records.read_reset(payload)
            if not keep or self.terms.get(index) != term:
                self.terms.clear()

    def _vote(self, term: int, vote: str | None, place: str) -> None:
        self.check_remembers(term, vote, place)
        self._ballot = (term, vote)
        if vote and (first := self._votes.setdefault((self.incarnation, term), vote)) != vote:
            raise Violation(ELECTIONS, f"a member votes for {first} and for {vote} in term {term}")

    def _note_snapshot(self, marker: Any) -> None:
        """Count a snapshot marker if its file is completely durable under its final name."""
        if marker is None:
            return
        self._snapshot = marker.name
        inode = self._disk._durable_names.get(f"{_FOLDER}/snapshots/{marker.name}")
        if inode is not None and inode.durable.size == marker.size:
            self.covered = max(self.covered, marker.index)

    def forget(self, index: int) -> None:
        """Drop the entries up to `index`, which will not be queried again."""
        self.terms = {known: term for known, term in self.terms.items() if known > index}
