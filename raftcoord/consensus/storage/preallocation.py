"""Preallocation of journal files, which detects a full disk before a write can fail.

One spare file is always allocated ahead, in the bulk lane. If the disk is full, `full` is set while
the current file still has space, and allocation is retried until it succeeds. Records for a file
that is not ready wait in memory.

The disk also counts as full if the spare file would take the space of the next snapshot.

While the folder is not in its place, no file is allocated; `raft.repair` restores the folder.
"""

import errno
import logging
from collections import deque
from collections.abc import Callable

from raftcoord.consensus.environment import Disk, Environment, File
from raftcoord.consensus.storage import segments
from raftcoord.consensus.storage.folders import DataFolders

_log = logging.getLogger("raftcoord.consensus")

_FULL = (errno.ENOSPC, errno.EDQUOT)


class Segment:
    """A journal file that is planned, or ready to be written to."""

    __slots__ = ("allocated", "file", "number", "path", "size")

    def __init__(self, folder: str, number: int, size: int) -> None:
        self.number = number
        self.path = f"{folder}/{segments.name(number)}"
        self.size = size
        self.allocated = 0
        self.file: File | None = None

    @property
    def ready(self) -> bool:
        """Whether the file durably exists at its full size."""
        return self.allocated >= self.size


def prepare(disk: Disk, folder: str, path: str, file: File | None, size: int) -> File:
    """Create or enlarge a file. Blocks. A new file is removed again on failure."""
    if file is not None:
        file.allocate(size)
        file.sync()
        return file
    if disk.exists(path):
        disk.remove(path)
    file = disk.open(path, create=True)
    try:
        file.allocate(size)
        file.sync()
        disk.sync_dir(folder)
    except OSError:
        file.close()
        disk.remove(path)
        raise
    return file


class Preallocator:
    """Allocator of the journal's upcoming files.

    Attributes:
        folders: the journal's folder, and the data folder around it.
        wake: called on the loop when a file becomes ready.
        reserve: returns the bytes that must stay free besides the spare file.
        free_disk: free bytes at the last measurement, less the files allocated since.
    """

    def __init__(
        self, environment: Environment, folder: str, segment_bytes: int, number: int
    ) -> None:
        self._environment = environment
        self._folder = folder
        self.folders = DataFolders(environment.disk, folder)
        self.segment_bytes = segment_bytes
        self._spare = Segment(folder, number, segment_bytes)
        self._planned: deque[Segment] = deque([self._spare])
        self._busy = False
        self._on_idle: Callable[[], None] | None = None
        self.full = False
        self.wake: Callable[[], None] = lambda: None
        self.reserve: Callable[[], int] = lambda: 0
        self.free_disk = environment.disk.free(folder)
        self._measuring = False

    @property
    def next_number(self) -> int:
        """Number of the file that `next` will return."""
        return self._spare.number

    @property
    def free_bytes(self) -> int:
        """Bytes of the spare file; 0 while there is none."""
        return self._spare.allocated

    def prepare_now(self) -> None:
        """Allocate the spare file, blocking. A full disk only sets `full`."""
        spare = self._spare
        if not self._leaves_reserve():
            self._set_full(full=True)
            return
        try:
            spare.file = prepare(self._environment.disk, self._folder, spare.path, None, spare.size)
        except OSError as error:
            if error.errno not in _FULL:
                raise
            self._set_full(full=True)
            return
        spare.allocated = spare.size
        self.free_disk = max(self.free_disk - spare.size, 0)
        self._planned.popleft()

    def _leaves_reserve(self) -> bool:
        return self.free_disk - self._spare.size >= self.reserve()

    def measure(self) -> None:
        """Update `free_disk` after the bulk lane's earlier jobs, and retry a failed allocation."""
        if self._measuring:
            return
        self._measuring = True

        def done(free: int | None, error: BaseException | None) -> None:
            self._measuring = False
            if free is not None:
                self.free_disk = free
            self.work()

        self._environment.run(lambda: self._environment.disk.free(self._folder), done, lane="bulk")

    def next(self, needed: int) -> Segment:
        """Return the next segment, of at least `needed` bytes. It may not be ready yet."""
        segment = self._spare
        if segment.size < needed:
            segment.size = needed
            if segment not in self._planned:
                self._planned.append(segment)
        self._spare = Segment(self._folder, segment.number + 1, self.segment_bytes)
        self._planned.append(self._spare)
        self.work()
        return segment

    def when_idle(self, callback: Callable[[], None]) -> None:
        """Call `callback` as soon as the spare file exists, or the disk has no space for it.

        The call is part of the allocation's own callback, so no entry can take the file first.
        """
        assert self._on_idle is None
        self._on_idle = callback
        self._report_idle()

    def _report_idle(self) -> None:
        if not self._busy and (callback := self._on_idle) is not None:
            self._on_idle = None
            callback()

    def work(self) -> None:
        """Start allocating the next planned file, unless an allocation is running."""
        if self._busy or not self._planned:
            return
        segment = self._planned[0]
        if segment is self._spare and not self._leaves_reserve():
            self._set_full(full=True)
            return
        self._busy = True
        size, file = segment.size, segment.file

        def done(made: File | None, error: BaseException | None) -> None:
            self._busy = False
            if error is not None:
                self._failed(error)
                self._report_idle()
                return
            self.free_disk = max(self.free_disk - (size - segment.allocated), 0)
            segment.file, segment.allocated = made, size
            self._set_full(full=False)
            if segment.ready:
                self._planned.popleft()
            self.work()
            self._report_idle()
            self.wake()

        self._environment.run(lambda: self._prepare(segment.path, file, size), done, lane="bulk")

    def _prepare(self, path: str, file: File | None, size: int) -> File:
        """Create or enlarge a file, but never in a folder that hides the journal's. Blocks."""
        if not self.folders.is_in_place(self._folder):
            raise FileNotFoundError(self._folder)
        return prepare(self._environment.disk, self._folder, path, file, size)

    def _failed(self, error: BaseException) -> None:
        if isinstance(error, FileNotFoundError):
            return  # `work` is called again periodically
        if not isinstance(error, OSError) or error.errno not in _FULL:
            self._environment.stop(f"a journal file cannot be made: {error}")
        self._set_full(full=True)

    def _set_full(self, *, full: bool) -> None:
        if full and not self.full:
            _log.warning("%s: the disk is full: this node rejects writes", self._folder)
        elif self.full and not full:
            _log.info("%s: the disk has free space again", self._folder)
        self.full = full

    def close(self) -> None:
        """Close the spare file."""
        if self._spare.file is not None:
            self._spare.file.close()
