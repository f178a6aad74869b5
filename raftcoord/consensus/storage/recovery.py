"""Journal recovery at startup: find the valid files, replay them and classify the tail.

Everything before a sync marker was synced, so damage there is an error that names file and offset.
After the last marker, a torn write is dropped. A complete but damaged record is dropped too, but it
may have been acknowledged, so `Recovered.cut` reports it as "damaged". Dropped bytes are never
overwritten: the journal continues in a new file, and the new header records the end of the previous
file.

A file without a predecessor starts a journal. Files with lower numbers belong to a replaced journal
(`StoppedNodeData.found_cluster`) and are ignored.
"""

from dataclasses import dataclass
from itertools import pairwise
from typing import Literal
from zlib import crc32

from raftcoord.consensus.environment import Disk
from raftcoord.consensus.storage import records, segments
from raftcoord.consensus.storage.contents import Contents, Inconsistent
from raftcoord.consensus.storage.segments import Header, Owner, Watermark
from raftcoord.consensus.storage.verification import StoredFile
from raftcoord.errors import ConfigInvalid, DataDamaged, DataMissing

Cut = Literal["no", "unfinished", "damaged"]


@dataclass(slots=True)
class Recovered:
    """Result of recovery.

    Attributes:
        header: the last file's header.
        contents: the state after replaying all records.
        number: the last file's number.
        end: offset at which its valid records end.
        cut: whether bytes after `end` were dropped, and why.
        leftovers: paths of obsolete files that can be removed.
        highest: highest number of any file.
        files: the valid part of each of the journal's files, by number.
        is_stale: whether the journal ends before a `Watermark` in its folder.
    """

    header: Header
    contents: Contents
    number: int
    end: int
    cut: Cut
    leftovers: list[str]
    highest: int
    files: dict[int, StoredFile]
    is_stale: bool


def recover(disk: Disk, folder: str, cluster: str, node: str) -> Recovered:
    """Read the journal in `folder`.

    Raises:
        DataMissing: there is no journal.
        DataDamaged: a synced record is invalid. The error has the fields `file` and `offset`.
        UnknownFormat: a newer version wrote the journal.
        ConfigInvalid: the journal belongs to another node or cluster.
    """
    return _Reader(disk, folder, cluster, node).recover()


def owner(disk: Disk, folder: str) -> Owner | None:
    """Return the journal's owner, or None if no header is valid. Raises UnknownFormat."""
    for name in reversed(disk.list(folder)):
        number = segments.number_of(name)
        if number is not None:
            file = disk.open(f"{folder}/{name}")
            try:
                data = file.read(0, segments.HEADER_LIMIT)
            finally:
                file.close()
            header = segments.decode_header(data, number, f"{folder}/{name}")
            if header is not None:
                return header[0].owner
    return None


def require_owner(file: str, found: Owner, cluster: str, node: str) -> None:
    """Raise ConfigInvalid unless the owner of a file is this node of this cluster."""
    if (found.cluster, found.node) == (cluster, node):
        return
    advice = "correct node.data, node.id or cluster.name"
    if found.cluster != cluster:
        advice += (
            f". If {cluster} replaces {found.cluster} and already runs, move the data"
            " away and use `serve --join`; if it does not run yet, create it with"
            " `raftcoord recover` or `raftcoord snapshot restore`"
        )
    raise ConfigInvalid(
        f"{file} belongs to node {found.node} of cluster {found.cluster}, "
        f"not to {node} of {cluster}: {advice}",
        file=file,
        cluster=found.cluster,
        node=found.node,
    )


def is_unfinished_repair(disk: Disk, folder: str) -> bool:
    """Return whether a node has created this folder again, and ended before it had filled it."""
    return disk.exists(folder) and bool(_watermarks(disk.list(folder))) and not owner(disk, folder)


def numbered_files(names: list[str]) -> dict[str, int]:
    """Return the number of each journal file, temporary file and watermark, by name."""
    files = {it: number for it in names if (number := segments.number_of(it.removesuffix(".tmp")))}
    return files | {it.name: it.number for it in _watermarks(names)}


def _watermarks(names: list[str]) -> list[Watermark]:
    return list(filter(None, map(segments.watermark_of, names)))


def damaged(file: str, offset: int, problem: str) -> DataDamaged:
    """Return a DataDamaged error that names file and offset."""
    return DataDamaged(f"{file} at byte {offset}: {problem}", file=file, offset=offset)


class _Reader:
    def __init__(self, disk: Disk, folder: str, cluster: str, node: str) -> None:
        self.disk = disk
        self.folder = folder
        self.cluster = cluster
        self.node = node
        self.files: dict[int, StoredFile] = {}

    def recover(self) -> Recovered:
        names = self.disk.list(self.folder)
        numbers = sorted(n for n in map(segments.number_of, names) if n is not None)
        if not numbers:
            raise DataMissing(f"there is no journal in {self.folder}", folder=self.folder)
        headers: dict[int, Header] = {}
        records_start: dict[int, int] = {}
        for number in numbers:
            if (decoded := self._header(number)) is not None:
                headers[number], records_start[number] = decoded
        if not headers:
            raise damaged(self._path(numbers[0]), 0, "the header is damaged")
        last = max(headers)
        chain = self._chain(last, numbers, headers)
        first = chain[0]
        oldest_header = headers[first]
        newest_header = headers[last]
        for number, header in headers.items():
            # Files before the start of a journal belong to the replaced one, of another cluster.
            is_replaced = number < first and not oldest_header.previous
            if not is_replaced:
                require_owner(self._path(number), header.owner, self.cluster, self.node)

        contents = oldest_header.contents()
        for number, after in pairwise(chain):
            self._replay_whole(number, headers[after], contents, records_start[number])
        contents.abstains = newest_header.abstains
        contents.began_late = newest_header.began_late
        # Only the last file may end in a torn write: the others were synced before it was begun.
        data = self._read(last)
        if len(data) < newest_header.size:
            raise damaged(self._path(last), len(data), "the file is shorter than allocated")
        end = self._replay(last, data, records_start[last], len(data), contents)
        cut = self._classify_tail(last, data, end)
        for number in numbers:
            if number > last:
                cut = self._classify_headerless(number, cut)
        self._check(contents, oldest_header, chain, end)

        kept = {segments.name(number) for number in chain}
        ours = numbered_files(names)
        return Recovered(
            header=newest_header,
            contents=contents,
            number=last,
            end=end,
            cut=cut,
            leftovers=[f"{self.folder}/{name}" for name in ours if name not in kept],
            highest=max(ours.values()),
            files=self.files,
            is_stale=any((last, end) < watermark for watermark in _watermarks(names)),
        )

    def _path(self, number: int) -> str:
        return f"{self.folder}/{segments.name(number)}"

    def _read(self, number: int, size: int | None = None) -> bytes:
        file = self.disk.open(self._path(number))
        try:
            return file.read(0, file.size() if size is None else size)
        finally:
            file.close()

    def _header(self, number: int) -> tuple[Header, int] | None:
        file = self._path(number)
        return segments.decode_header(self._read(number, segments.HEADER_LIMIT), number, file)

    def _chain(self, last: int, numbers: list[int], headers: dict[int, Header]) -> list[int]:
        """Return the numbers of the existing files that lead up to `last`, oldest first."""
        chain = [last]
        while (previous := headers[chain[0]].previous) in numbers:
            if previous not in headers:
                raise damaged(self._path(previous), 0, "the header is damaged")
            chain.insert(0, previous)
        return chain

    def _replay_whole(self, number: int, after: Header, contents: Contents, offset: int) -> None:
        """Replay a fully synced file and check the result against the next file's header."""
        data = self._read(number)
        end = self._replay(number, data, offset, after.previous_end, contents)
        if end != after.previous_end:
            raise damaged(self._path(number), end, "the record is damaged")
        if not after.agrees(contents):
            raise damaged(self._path(number), end, "the next file continues from another state")

    def _replay(self, number: int, data: bytes, offset: int, limit: int, contents: Contents) -> int:
        """Replay records from `offset` on. Return the offset at which the valid ones end."""
        start = records.seed(self.cluster, self.node, number)
        contents.begin(number)
        while offset < limit and (record := records.decode(data, offset, start)) is not None:
            try:
                contents.replay(*record)
            except Inconsistent as error:
                raise damaged(self._path(number), offset, str(error)) from error
            offset += records.OVERHEAD + len(record[1])
        crc = crc32(memoryview(data)[:offset])
        self.files[number] = StoredFile(self._path(number), len(data), offset, crc)
        return offset

    def _classify_tail(self, number: int, data: bytes, end: int) -> Cut:
        """Classify the bytes after the last file's valid records."""
        if segments.is_blank(data, end):
            return "no"
        start = records.seed(self.cluster, self.node, number)
        if records.last_synced(data, end, start) is not None:
            raise damaged(self._path(number), end, "the record is damaged")
        return "unfinished" if segments.is_unfinished(data, end) else "damaged"

    def _classify_headerless(self, number: int, cut: Cut) -> Cut:
        """Classify a file after the last valid header as a spare, a torn write or damage."""
        data = self._read(number)
        if segments.is_blank(data, 0):
            return cut
        start = records.seed(self.cluster, self.node, number)
        if records.last_synced(data, 0, start) is not None:
            raise damaged(self._path(number), 0, "the header is damaged")
        if cut == "no" and segments.is_unfinished_header(data):
            return "no"
        # A file is written only after its predecessor was synced. If both are bad, synced data is
        # missing.
        return "damaged"

    def _check(self, contents: Contents, oldest: Header, chain: list[int], end: int) -> None:
        where = self._path(chain[-1])
        covered = contents.snapshot.index if contents.snapshot is not None else -1
        first = contents.entries[0][1] if contents.entries else contents.next
        if contents.commit > max(contents.last, covered):
            raise damaged(
                where, end, f"the log ends at {contents.last}, before its commit {contents.commit}"
            )
        marker = contents.snapshot
        between = first <= covered < contents.commit
        if marker is not None and between and not contents.holds(covered, marker.term):
            raise damaged(where, end, f"the log and the snapshot differ at {covered}")
        if oldest.previous == 0:
            return
        if first > covered + 1 or (not contents.entries and contents.last > covered):
            raise damaged(
                self._path(chain[0]),
                0,
                f"the log begins at {first}, the snapshot ends at {covered}",
            )
