"""The edges of a node: time, disk, randomness, blocking jobs, forks and the end of the process.

Everything a node does to the outside world goes through one `Environment` object or through the
running event loop (sockets, timers). The simulation hands in its own edges and its own loop
and runs the rest of the code unchanged.
"""

import asyncio
import contextlib
import ctypes
import errno
import logging
import os
import random
import signal
import sys
import threading
import time
import warnings
from collections.abc import Callable, Iterable
from queue import SimpleQueue
from typing import Any, ClassVar, Final, NoReturn, Protocol

from raftcoord.errors import NodeError

with contextlib.suppress(ImportError):  # Windows has none: only the command line works there
    import fcntl

_log = logging.getLogger("raftcoord.disk")

JobDone = Callable[[Any, BaseException | None], None]


class File(Protocol):
    """An open file. Every method raises OSError as the system does."""

    def write(self, data: bytes) -> None:
        """Write all of `data` at the current offset and move the offset behind it."""

    def read(self, offset: int, size: int) -> bytes:
        """Up to `size` bytes from `offset`; fewer only at the end of the file."""

    def seek(self, offset: int) -> None:
        """Move the offset of the next write."""

    def write_durable(self, offset: int, data: bytes) -> None:
        """Write all of `data` at `offset`, and return when it is durable."""

    def truncate(self, size: int) -> None:
        """Cut or extend the file to `size` bytes."""

    def allocate(self, size: int) -> None:
        """Reserve `size` bytes, zero filled, so that writes below it cannot meet a full disk."""

    def sync(self) -> None:
        """Return when the file's data and size are durable (fdatasync)."""

    def size(self) -> int:
        """The file's length in bytes."""

    def close(self) -> None:
        """Close it; nothing is synced by this."""


class Disk(Protocol):
    """A file system. Paths are absolute or relative strings; names in a folder are plain."""

    def open(self, path: str, *, create: bool = False) -> File:
        """Open for reading and writing; with `create` the file must not exist yet."""

    def rename(self, old: str, new: str) -> None:
        """Rename; durable only after `sync_dir` of the folder."""

    def remove(self, path: str) -> None:
        """Remove a file."""

    def list(self, path: str) -> list[str]:
        """The names in a folder, sorted."""

    def exists(self, path: str) -> bool:
        """Whether the file or folder is there."""

    def make_dir(self, path: str) -> None:
        """Make the folder and its parents; no error where it is there already."""

    def sync_dir(self, path: str) -> None:
        """Return when creations, renames and removals in the folder are durable."""

    def lock(self, path: str) -> bool:
        """Take the file as a lock for this process's life; False when another process has it."""


class Environment(Protocol):
    """What a node may touch."""

    @property
    def disk(self) -> Disk:
        """The file system."""

    def monotonic(self) -> float:
        """Seconds of a clock that never falls. Its zero means nothing."""

    def random(self) -> float:
        """A number in [0, 1)."""

    def random_bytes(self, count: int) -> bytes:
        """Unpredictable bytes, for nonces and incarnations."""

    def run(self, job: Callable[[], Any], done: JobDone, *, lane: str = "journal") -> None:
        """Run a blocking job off the loop; `done(result, error)` is called on the loop.

        Jobs of a lane run one at a time, in the order given. Lanes: "journal", "bulk".
        """

    def fork(self, job: Callable[[], None], done: Callable[[int], None]) -> None:
        """Run `job` in a forked child that shares nothing back; `done(status)` on the loop: 0, or
        the errno of the OSError that ended it, else any other number."""

    def stop(self, reason: str, status: int = NodeError.exit_code) -> NoReturn:
        """End the process at once with this exit status. A wrong answer is worse than none."""


FAILED = 255
"""The status of a forked child that met something else than an OSError."""
_NOT_SUPPORTED: Final = (errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM)
"""Errors by which kernels, file systems and sandboxes (gVisor, seccomp) reject a feature."""
_ZEROS: Final = memoryview(bytes(1 << 20))


def _sync_data(descriptor: int) -> None:
    """Return when the data is on the disk itself, not in a cache that a power cut empties."""
    if hasattr(fcntl, "F_FULLFSYNC"):  # macOS, where fsync(2) leaves it in that cache
        fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
    elif hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        os.fsync(descriptor)


class RealFile:
    """A file of the operating system.

    durable_write: flag of pwritev2(2) that makes a write as durable when it returns as with
        O_DSYNC; 0 where the system has none, or rejected it in this process.
    """

    durable_write: ClassVar[int] = getattr(os, "RWF_DSYNC", 0)

    def __init__(self, path: str, create: bool, *, read_only: bool = False) -> None:
        flags = (os.O_RDONLY if read_only else os.O_RDWR) | os.O_CLOEXEC
        if create:
            flags |= os.O_CREAT | os.O_EXCL
        self._fd = os.open(path, flags, 0o600)

    def write(self, data: bytes) -> None:
        view = memoryview(data)
        while view:
            view = view[os.write(self._fd, view) :]

    def read(self, offset: int, size: int) -> bytes:
        parts: list[bytes] = []
        while size > 0:
            part = os.pread(self._fd, size, offset)
            if not part:
                break
            parts.append(part)
            offset += len(part)
            size -= len(part)
        return b"".join(parts)

    def seek(self, offset: int) -> None:
        os.lseek(self._fd, offset, os.SEEK_SET)

    def write_durable(self, offset: int, data: bytes) -> None:
        if not RealFile.durable_write:
            self._write_and_sync(offset, data)
            return
        # One call: each return to Python may have to wait for the interpreter's lock.
        view, end = memoryview(data), offset + len(data)
        try:
            while view:
                written = os.pwritev(self._fd, [view], end - len(view), RealFile.durable_write)
                view = view[written:]
        except OSError as error:
            if error.errno not in _NOT_SUPPORTED:
                raise
            self._write_and_sync(offset, data)  # raises where the flag was not the reason
            RealFile.durable_write = 0
            _log.warning(
                "this system rejects RWF_DSYNC (%s): each write to the journal is followed by"
                " fdatasync, which is as durable and a little slower",
                error.strerror,
            )

    def _write_and_sync(self, offset: int, data: bytes) -> None:
        view, end = memoryview(data), offset + len(data)
        while view:
            view = view[os.pwrite(self._fd, view, end - len(view)) :]
        self.sync()

    def truncate(self, size: int) -> None:
        os.ftruncate(self._fd, size)

    def allocate(self, size: int) -> None:
        if hasattr(os, "posix_fallocate"):
            try:
                os.posix_fallocate(self._fd, 0, size)
            except OSError as error:  # musl has no substitute for file systems without it
                if error.errno not in _NOT_SUPPORTED:
                    raise
            else:
                return
        # A hole would not be room: only what is written is there when it is needed.
        offset = self.size()
        while offset < size:
            offset += os.pwrite(self._fd, _ZEROS[: size - offset], offset)

    def sync(self) -> None:
        _sync_data(self._fd)

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def close(self) -> None:
        os.close(self._fd)


class RealDisk:
    """The file system of the operating system."""

    def __init__(self) -> None:
        self._locks: list[int] = []

    def open(self, path: str, *, create: bool = False) -> RealFile:
        return RealFile(path, create)

    def rename(self, old: str, new: str) -> None:
        os.rename(old, new)

    def remove(self, path: str) -> None:
        os.remove(path)

    def list(self, path: str) -> list[str]:
        return sorted(os.listdir(path))

    def exists(self, path: str) -> bool:
        return os.path.exists(path)

    def make_dir(self, path: str) -> None:
        try:
            os.makedirs(path, mode=0o700, exist_ok=True)
        except FileExistsError:  # misleading: the path is there, and no folder
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path) from None

    def sync_dir(self, path: str) -> None:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def lock(self, path: str) -> bool:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(descriptor)
            if error.errno in (errno.EWOULDBLOCK, errno.EACCES):
                return False
            raise
        self._locks.append(descriptor)
        return True


class _Lane:
    """One thread that runs jobs in order and reports on the loop."""

    def __init__(self, name: str) -> None:
        self._jobs: SimpleQueue[tuple[asyncio.AbstractEventLoop, Callable[[], Any], JobDone]]
        self._jobs = SimpleQueue()
        threading.Thread(target=self._work, name=f"raftcoord-{name}", daemon=True).start()

    def put(self, job: Callable[[], Any], done: JobDone) -> None:
        self._jobs.put((asyncio.get_running_loop(), job, done))

    def _work(self) -> None:
        while True:
            loop, job, done = self._jobs.get()
            result, failure = None, None
            try:
                result = job()
            except BaseException as error:  # noqa: BLE001  # it is told to whoever asked for the job
                failure = error
            try:
                loop.call_soon_threadsafe(done, result, failure)
            except RuntimeError:
                continue  # the loop was closed: nobody is left to be told


def _descriptors() -> Iterable[int]:
    """Those that are open, not all that there may be: some containers allow a thousand million."""
    try:
        return [int(name) for name in os.listdir("/dev/fd")]
    except OSError:  # a machine that does not show them
        return range(3, 1 << 16)


def _leave_alone(parent: int, sign: int) -> None:
    """Make a forked child hold nothing of its parent's but its `sign` of life, and die with it.

    Sockets that stayed open here would keep a killed parent's connections alive, and its lock.
    """
    for descriptor in _descriptors():
        if descriptor > 2 and descriptor != sign:
            with contextlib.suppress(OSError):  # the list's own is closed already
                os.close(descriptor)
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(1, signal.SIGKILL)  # PR_SET_PDEATHSIG, prctl(2)
    if os.getppid() != parent:
        os._exit(1)


class RealEnvironment:
    """The edges of a real process."""

    monotonic = staticmethod(time.monotonic)

    def __init__(self) -> None:
        self.disk: Disk = RealDisk()
        self._lanes: dict[str, _Lane] = {}
        # It spreads election timeouts; what must not be guessed comes from `random_bytes`.
        self._random = random.Random(os.urandom(16))

    def random(self) -> float:
        return self._random.random()

    def random_bytes(self, count: int) -> bytes:
        return os.urandom(count)

    def run(self, job: Callable[[], Any], done: JobDone, *, lane: str = "journal") -> None:
        if lane not in self._lanes:
            self._lanes[lane] = _Lane(lane)
        self._lanes[lane].put(job, done)

    def fork(self, job: Callable[[], None], done: Callable[[int], None]) -> None:
        loop = asyncio.get_running_loop()
        parent = os.getpid()
        # The child alone holds the end that is written to: however it ends, the other one says so.
        watched, sign = os.pipe()
        try:
            with warnings.catch_warnings():
                # The threads of the lanes hold nothing that the child uses: it packs and writes.
                warnings.simplefilter("ignore", DeprecationWarning)
                child = os.fork()
        except OSError:
            os.close(watched)
            os.close(sign)
            raise
        if child == 0:
            status = FAILED
            try:
                _leave_alone(parent, sign)
                job()
                status = 0
            except OSError as error:
                status = error.errno or FAILED
            finally:
                # Nothing of the parent's (loop, buffers, atexit) may run in the child.
                os._exit(status)
        os.close(sign)

        def ended() -> None:
            loop.remove_reader(watched)
            os.close(watched)
            _, status = os.waitpid(child, 0)
            done(os.waitstatus_to_exitcode(status))

        loop.add_reader(watched, ended)

    def stop(self, reason: str, status: int = NodeError.exit_code) -> NoReturn:
        sys.stderr.write(f"raftcoord: {reason}\n")
        sys.stderr.flush()
        os._exit(status)
