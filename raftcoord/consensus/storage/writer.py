"""The journal's write path, from records in memory to durable bytes.

A record gets its file and offset when it is appended to a batch. One job then writes and syncs the
batches, file by file. Every batch starts with a sync marker. A guarded batch (vote, boot, snapshot
marker) also ends with one, synced separately, so that damage to it cannot be mistaken for a torn
write.
"""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import takewhile
from math import inf
from operator import attrgetter
from zlib import crc32

import msgspec

from raftcoord.consensus.environment import Environment
from raftcoord.consensus.storage import records, segments
from raftcoord.consensus.storage.preallocation import Preallocator, Segment
from raftcoord.consensus.storage.records import Entry, Kind, SnapshotMarker
from raftcoord.consensus.storage.recovery import Recovered
from raftcoord.consensus.storage.segments import Watermark
from raftcoord.consensus.storage.verification import StoredFile

_FREED_AT_ONCE = 4096
_RESERVED = 16 << 10
"""Journal bytes reserved for votes, configurations and a new leader's no-op. Without them, a
cluster with full disks could not elect a leader to serve reads.
"""
_has_file = attrgetter("segment.ready")


class _Batch(msgspec.Struct, eq=False):
    """Consecutive records of one file that are written together.

    `position`, `last` and `snapshot` are the journal's values when the batch was closed. `last` is
    lowered if entries are truncated before the batch is durable. A batch with `publish` has no
    chunks: that function writes the start of a `Replacement`. The job sets `written` to all bytes
    that it has put at `offset`.
    """

    segment: Segment
    offset: int
    chunks: list[bytes]
    closing: bytes = b""
    guarded: bool = False
    position: int = 0
    last: int = 0
    snapshot: SnapshotMarker | None = None
    publish: Callable[[], bytes] | None = None
    written: bytes = b""


class JournalWriter:
    """Buffer of appended records that tracks how far they are durable.

    Attributes:
        position: number of appended records that need a sync. Commit records and sync markers do
            not count: they go with the next batch, so an idle cluster writes nothing.
        dirty: whether any record needs a sync and is not part of a job yet.
        is_suspended: whether nothing becomes durable; see `suspend`.
        synced: position up to which all records are durable.
        synced_index: log index up to which all entries are durable.
        first_index: index of the log's first entry.
        last_index: index of the log's last entry, durable or not.
        durable_snapshot: the snapshot that a restart would load.
    """

    def __init__(
        self,
        environment: Environment,
        folder: str,
        found: Recovered,
        segment: Segment,
        preallocator: Preallocator,
    ) -> None:
        """Continue in `segment`, after the recovered records."""
        self.position = 0
        self.dirty = False
        self.is_suspended = False
        self.synced = 0
        self.synced_index = self.last_index = found.contents.last
        self._environment = environment
        self.folder = folder
        self._owner = found.header.owner
        self._preallocator = preallocator
        self._contents = found.contents
        self._entries = found.contents.entries
        self.first_index = self.last_index + 1 - len(self._entries)
        self._forgotten: list[Entry] = []
        self.durable_snapshot = found.contents.snapshot
        self._stored = found.files
        self._durable_number = segment.number
        self._rolled: list[Segment] = []
        self._batches: list[_Batch] = []
        self._job: list[_Batch] = []
        self._counts_from: float = 0
        """Position that a job must reach to advance `synced`; infinite during a suspension."""
        self._reserved = min(_RESERVED, preallocator.segment_bytes // 4)
        self._use(segment, found.end)

    def _use(self, segment: Segment, offset: int) -> None:
        self._segment = segment
        self._offset = offset
        self._limit = segment.size - records.SYNCED_SIZE
        self._seed = records.seed(self._owner.cluster, self._owner.node, segment.number)
        self._batch: _Batch | None = None
        self._chunks: list[bytes] = []

    @property
    def full(self) -> bool:
        """Whether the disk is too full for the next file. The current file may have space.

        A new file first takes an entry: a snapshot cannot replace the earlier files without one.
        """
        if not self._preallocator.full:
            return False
        return self.first_in_file <= self.last_index or not self._segment.ready

    def suspend(self) -> None:
        """Stop writing until `resume` or a replacement, because a restart would lack a file.

        The running job no longer counts, and the earlier records are no longer safe either. So
        `synced_index` drops, and `synced` stays behind `position` until a later sync counts.
        """
        self.is_suspended = True
        self.position += 1
        self.synced_index = 0
        self._counts_from = inf

    def resume(self) -> None:
        """Continue writing, because a restart would find all files again."""
        self._append(Kind.COMMIT, records.number(self._contents.commit))  # any record to be synced
        self._end_suspension()

    def _end_suspension(self) -> None:
        self.is_suspended = False
        self._counts_from = self.position

    @property
    def watermark(self) -> Watermark:
        """The end of the synced records."""
        number = max(self._stored)
        return Watermark(number, self._stored[number].end)

    @property
    def is_allocating(self) -> bool:
        """Whether the next file is missing, although the disk is not known to be full."""
        return not (self._preallocator.free_bytes or self.full)

    @property
    def first_in_file(self) -> int:
        """Index of the first entry in the current file, which may not have been added yet."""
        return self._contents.starts[self._segment.number]

    @property
    def segment_bytes(self) -> int:
        """Usual size of a file."""
        return self._preallocator.segment_bytes

    @property
    def file_bytes(self) -> int:
        """Approximate size of all files, including the spare one."""
        return len(self._contents.starts) * self.segment_bytes + self._preallocator.free_bytes

    @property
    def free_disk(self) -> int:
        """Bytes that the file system has left; see `measure_disk`."""
        return self._preallocator.free_disk

    @property
    def free_bytes(self) -> int:
        """Bytes that can be written without allocating more disk space."""
        left = self._limit - self._offset if self._segment.ready else 0
        return max(0, left) + self._preallocator.free_bytes

    def fitting(self, sizes: Iterable[int]) -> int:
        """Return how many entries of these sizes fit, in order, into the allocated space.

        The reserve stays free. An entry larger than a file counts if the spare file exists, which
        will be enlarged for it.
        """
        opening = records.SYNCED_SIZE if self._batch is None else 0
        left = self._limit - self._offset - opening if self._segment.ready else 0
        spare, reserved = self._preallocator.free_bytes, self._reserved
        count = 0
        for size in sizes:
            needed = size + records.ENTRY_OVERHEAD
            if needed <= left and (spare or needed + reserved <= left):
                left -= needed
            elif spare and (needed + reserved <= spare or needed + reserved > self.segment_bytes):
                left, spare = max(spare - needed, 0), 0
            else:
                break
            count += 1
        return count

    @property
    def wake(self) -> Callable[[], None]:
        """The driver's callback, run on the loop when a new file may unblock `next_job`."""
        return self._preallocator.wake

    @wake.setter
    def wake(self, wake: Callable[[], None]) -> None:
        self._preallocator.wake = wake

    def reserve_disk(self, reserve: Callable[[], int]) -> None:
        """Allocate a spare file only if `reserve()` bytes stay free."""
        self._preallocator.reserve = reserve

    def measure_disk(self) -> None:
        """Update `free_disk` off the loop."""
        self._preallocator.measure()

    def retry_allocation(self) -> None:
        """Retry a failed allocation of the next file. The driver calls this periodically."""
        if self._preallocator.full:
            self._preallocator.measure()
        else:
            self._preallocator.work()

    def _append(
        self, kind: Kind, payload: bytes, *, guarded: bool = False, wants_sync: bool = True
    ) -> None:
        size = records.OVERHEAD + len(payload)
        if self._batch is None or self._offset + size > self._limit:
            self._open_batch(size)
        self._chunks.append(records.encode(kind, payload, self._offset, self._seed))
        self._offset += size
        if wants_sync:
            self.position += 1
            self.dirty = True
        if guarded:
            assert self._batch is not None
            self._batch.guarded = True

    def _open_batch(self, size: int) -> None:
        """Open a batch with space for `size` bytes, in the next file if necessary."""
        offset = self._offset
        if offset + records.SYNCED_SIZE + size <= self._limit:
            first = records.synced(offset, self._seed)
        else:
            first, offset = self._roll(size), 0
        self._chunks = [first]
        self._batch = _Batch(self._segment, offset, self._chunks)
        self._batches.append(self._batch)
        self._offset = offset + len(first)

    def _begin_file(self) -> None:
        """Let the next record begin a new file, by treating the current one as full."""
        self._limit = 0

    def _roll(self, size: int) -> bytes:
        """Continue in the next file, with space for `size` bytes. Return its header."""
        self._close_batch()
        previous = self._segment.number, self._offset
        number = self._preallocator.next_number
        header, needed = segments.first_bytes(
            self._contents, self._owner, previous, number, size, self._preallocator.segment_bytes
        )
        self._rolled.append(self._segment)
        self._use(self._preallocator.next(needed), 0)
        self._contents.begin(number)
        return header

    def _start_over(self, segment: Segment, end: int, publish: Callable[[], bytes]) -> None:
        """Continue at `end` of a file that `publish` fills with the journal's whole state.

        That includes the effect of all buffered records, so they are dropped.
        """
        self.position += 1
        self.dirty = True
        if self.is_suspended:
            self._end_suspension()
        self._rolled.append(self._segment)
        self._batch = _Batch(segment, 0, [], publish=publish)
        self._batches = [self._batch]
        self._close_batch()
        self._use(segment, end)

    def _close_batch(self) -> None:
        if (batch := self._batch) is not None:
            batch.position = self.position
            batch.last = self.last_index
            batch.snapshot = self._contents.snapshot
            self._batch = None

    def _lower_synced_index(self, index: int) -> None:
        """Stop counting entries after `index` as durable, even when pending writes finish."""
        self.synced_index = min(self.synced_index, index)
        for batch in (*self._job, *self._batches):
            batch.last = min(batch.last, index)

    def next_job(self) -> Callable[[], None] | None:
        """Return a job that writes and syncs the buffered records, to be run off the loop.

        Returns None if nothing is buffered, a job is running, the next file is not ready, or the
        journal is suspended. Report each job to `job_done` before requesting the next.
        """
        if self._forgotten:
            # Freeing half a million entries at once would stall the loop for 60 ms.
            del self._forgotten[-_FREED_AT_ONCE:]
        if self._job:
            return None
        job = list(takewhile(_has_file, self._batches))
        # A replacement that has begun must end before the next one can.
        if not job or (self.is_suspended and job[0].publish is None):
            return None
        del self._batches[: len(job)]
        last = job[-1]
        if last.guarded:
            self._guard(last)
        if last is self._batch:
            self._close_batch()
        self._job = job
        self.dirty = self.position > last.position
        return partial(_write, job)

    def syncs_of_job(self) -> int:
        """Return how many syncs the running job or probe takes."""
        return len(self._job) + bool(self._job[-1].closing) if self._job else 1

    def probe(self) -> Callable[[], None] | None:
        """Return a job that writes to the disk and changes nothing; None if no file is ready.

        It counts as a job of `next_job`: run it only while there is no other, and report its end.
        """
        file, offset = self._segment.file, self._offset
        if file is None or not self._segment.ready or offset >= self._segment.size:
            return None
        return lambda: file.write_durable(offset, b"\0")  # the file is blank from there on

    def _guard(self, batch: _Batch) -> None:
        # If the batch is not the open one, a roll to the next file closed it. That file's header
        # ends this file at the batch, so the closing marker counts only until the header is
        # written.
        end = batch.offset + sum(map(len, batch.chunks))
        seed = records.seed(self._owner.cluster, self._owner.node, batch.segment.number)
        batch.closing = records.synced(end, seed)
        if batch is self._batch:
            self._offset += len(batch.closing)

    def job_done(self, error: BaseException | None) -> None:
        """Record the end of the running job.

        Raises:
            BaseException: `error`. The file's contents are then unknown, so the node must exit. A
                failed sync is never retried.
        """
        if error is not None:
            raise error
        if not self._job:  # a probe
            return
        for batch in self._job:
            file = self._stored.get(batch.segment.number) or self._add_stored(batch.segment)
            assert file.end == batch.offset, "a file is written without gaps"
            file.end += len(batch.written)
            file.crc = crc32(batch.written, file.crc)
        last = batch
        self._job = []
        assert self.synced <= last.position <= self.position, "syncs end in the order of writing"
        if last.position >= self._counts_from:
            self.synced = last.position
            self.synced_index = max(self.synced_index, last.last)
            self.durable_snapshot = last.snapshot
        if self._rolled:
            self._close_rolled()
        if last.segment.number != self._durable_number:
            self._durable_number = last.segment.number
            self._on_new_file_durable()

    def _on_new_file_durable(self) -> None:
        """Let a subclass act after the first sync of a file."""

    def _add_stored(self, segment: Segment) -> StoredFile:
        """Begin to track the part of a new file that can be verified."""
        file = self._stored[segment.number] = StoredFile(segment.path, segment.size, 0, 0)
        return file

    def stored_files(self) -> list[StoredFile]:
        """Return the files that a restart would read, as far as they are synced now."""
        return [StoredFile(it.path, it.size, it.end, it.crc) for it in self._stored.values()]

    def _close_rolled(self) -> None:
        waiting = {batch.segment.number for batch in self._batches}
        for segment in self._rolled:
            if segment.number not in waiting and segment.file is not None:
                segment.file.close()
        self._rolled = [segment for segment in self._rolled if segment.number in waiting]


def _write(job: list[_Batch]) -> None:
    for batch in job:
        if batch.publish is not None:
            batch.written = batch.publish()
            continue
        file = batch.segment.file
        assert file is not None
        data = batch.written = b"".join(batch.chunks)
        # Sync before writing the next file's header, which asserts that earlier data is durable.
        file.write_durable(batch.offset, data)
        if batch.closing:
            file.write_durable(batch.offset + len(data), batch.closing)
            batch.written += batch.closing
