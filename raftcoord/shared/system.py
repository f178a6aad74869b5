"""The differences between Linux, macOS and Windows.

Only this module asks which system it runs on and what that offers. Other modules call its
functions, or branch on its constants. Linux runs everything. macOS lacks /proc and prctl(2), so the
commands that manage processes ask `ps` instead. Windows runs clients and `MemoryCluster`, no node.

The system's name comes from `os.uname`, which a test can replace. The standard library would break
under a false `sys.platform`.
"""

import errno
import io
import os
import select
import signal
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple

with suppress(ImportError):  # missing on Windows
    import fcntl

_NAME: Final = os.uname().sysname if hasattr(os, "uname") else "Windows"
LINUX: Final = _NAME == "Linux"
MACOS: Final = _NAME == "Darwin"
WINDOWS: Final = _NAME == "Windows"

# Time and signals.

SUSPEND_CLOCK: Final[int | None] = (
    None if WINDOWS else getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
)
"""The clock that also counts system suspend; None if `time.monotonic` does.

On macOS, that is CLOCK_MONOTONIC; see clock_gettime(3).
"""
NO_SUCH_NAME: Final = (socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME))
"""Errors by which the name server says that a name has no address. FreeBSD lacks the second."""
PEER_HAS_CLOSED: Final[int] = getattr(select, "POLLRDHUP", 0)
"""The event of `poll` for a closed connection with unread input. Only Linux has it."""

LONGEST_WAIT: Final = 0.1 if WINDOWS else None
"""Seconds for which a thread may wait for a lock without delaying Ctrl-C; None for no limit.

On Windows, a signal does not interrupt that wait, so its handler only runs afterwards.
"""
TERMINATING_SIGNALS: Final = (signal.SIGTERM,) if WINDOWS else (signal.SIGHUP, signal.SIGTERM)
"""The signals that ask a process to end, except for Ctrl-C."""
HARMLESS_SIGNAL: Final = None if WINDOWS else signal.SIGURG
"""A signal that is ignored by default."""


class TakenSignal(NamedTuple):
    """A signal with its origin. `sender` is a process id."""

    number: int
    sender: int
    is_from_kernel: bool


def take_signal(blocked: Iterable[int], *, wait: bool) -> TakenSignal | None:
    """Remove one of these signals from the pending ones; None if there is none and not `wait`.

    Raises OSError with ENOSYS except on Linux, because macOS lacks sigwaitinfo(2).
    """
    if sys.platform == "linux" and LINUX:  # mypy understands only the first condition
        info = signal.sigwaitinfo(blocked) if wait else signal.sigtimedwait(blocked, 0)
        if info is None:
            return None
        return TakenSignal(info.si_signo, sender=info.si_pid, is_from_kernel=info.si_code > 0)
    raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))


@contextmanager
def signals_held(numbers: Iterable[int]) -> Iterator[None]:
    """Delay these signals until the end of the block. Python drops one whose handler is removed."""
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)


def hold_signals_during_forks(
    handled: Callable[[], Iterable[int]], in_child: Callable[[], object]
) -> None:
    """Block signals from before each later fork until the child is ready for them.

    Python forgets a signal that reaches a handler in the first moments of a child, and
    `multiprocessing.Pool` then waits forever for the child that it has terminated.

    Args:
        handled: returns the signals to block.
        in_child: called in the child while they are still blocked.
    """
    forking = threading.local()

    def block() -> None:
        forking.blocked = set(handled()) - signal.pthread_sigmask(signal.SIG_BLOCK, ())
        signal.pthread_sigmask(signal.SIG_BLOCK, forking.blocked)

    def unblock() -> None:  # a server that forks in C may not have called `block`
        signal.pthread_sigmask(signal.SIG_UNBLOCK, vars(forking).pop("blocked", ()))

    if not WINDOWS:
        os.register_at_fork(after_in_child=in_child)
        guard_forks(block, unblock)


def guard_forks(before: Callable[[], object], after: Callable[[], object]) -> None:
    """Call `before` ahead of each fork, and `after` in both processes. Windows cannot fork."""
    if not WINDOWS:
        os.register_at_fork(before=before, after_in_parent=after, after_in_child=after)


# Files.

MAX_FILES: Final = 10_240 if MACOS else 65_536
"""The limit on open files that a node asks for.

macOS starts with 256, and reports no hard limit. Depending on its version, it rejects or silently
caps a value above kern.maxfilesperproc; setrlimit(2) advises OPEN_MAX.
"""
DURABLE_WRITE: Final[int] = getattr(os, "RWF_DSYNC", 0)
"""The pwritev2(2) flag that makes one write as durable as O_DSYNC does; 0 if there is none."""
_AT_FDCWD: Final = -100
_STATX_BTIME: Final = 0x800
_STATX_SIZE: Final = 256
_STATX_FIELDS: Final = "=I76xqI"
"""The mask of valid fields in `struct statx`, and the seconds and nanoseconds of `stx_btime`."""
_NO_FULL_SYNC: Final = (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY)
"""Errors by which file systems such as SMB, WebDAV and ZFS reject F_FULLFSYNC."""


def sync(descriptor: int) -> None:
    """Flush a file or folder to the disk itself, past any cache that a power failure empties."""
    if not WINDOWS and hasattr(fcntl, "F_FULLFSYNC"):  # macOS's fsync(2) stops at the drive's cache
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            # After any other error, data may be lost even though a second attempt succeeds.
            if error.errno not in _NO_FULL_SYNC:
                raise
        else:
            return
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Flush a file's data and size like `sync`, but omit its other metadata if that is possible."""
    if not MACOS and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        sync(descriptor)


def sync_folder(folder: os.PathLike[str]) -> None:
    """Make the renames in a folder durable, except on Windows, which cannot open a folder."""
    if not WINDOWS:
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            sync(descriptor)
        finally:
            os.close(descriptor)


def preallocate(descriptor: int, size: int) -> None:
    """Reserve the first `size` bytes of a file. Raises OSError, with ENOSYS on macOS."""
    if not hasattr(os, "posix_fallocate"):
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    os.posix_fallocate(descriptor, 0, size)


def birth_time(path: str) -> int | None:
    """Return when a file was created, in nanoseconds; None if the system cannot tell.

    Only Linux qualifies, because a copy on macOS can keep the time. Before Python 3.15, `os` lacks
    statx(2), and so does musl before 1.2.5.
    """
    import ctypes  # only nodes need it

    statx = getattr(ctypes.CDLL(None), "statx", None) if LINUX else None
    found = ctypes.create_string_buffer(_STATX_SIZE)
    if statx is None or statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, found):
        return None
    mask, seconds, nanoseconds = struct.unpack_from(_STATX_FIELDS, found)
    is_known = mask & _STATX_BTIME and 0 < seconds < 1 << 32 and nanoseconds < 10**9
    return seconds * 10**9 + nanoseconds if is_known else None


def drop_cache(descriptor: int) -> None:
    """Remove a file from the page cache, if the system can."""
    if sys.platform == "linux" and LINUX:  # mypy understands only the first condition
        with suppress(OSError):  # a sandbox may reject it
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


# Standard streams.


class _WindowsOutput(io.FileIO):
    """A pipe or file that reports a missing reader as POSIX does. Windows gives EINVAL."""

    def write(self, data: Any, /) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if error.errno == errno.EINVAL:
                raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE)) from error
            raise


def adapt_output() -> None:
    """Make redirected output on Windows use UTF-8, and raise BrokenPipeError without a reader.

    Python would use the system's code page, which lacks most characters that a name may have.
    PYTHONIOENCODING still applies. A console needs no change.
    """
    for name in ("stdout", "stderr") if WINDOWS else ():
        stream = getattr(sys, name)
        if stream is None or stream is not getattr(sys, f"__{name}__"):
            continue
        if isinstance(getattr(stream.buffer, "raw", stream.buffer), io.FileIO):
            stream.flush()
            buffer = io.BufferedWriter(_WindowsOutput(stream.fileno(), "w", closefd=False))
            encoding = stream.encoding if os.environ.get("PYTHONIOENCODING") else "utf-8"
            adapted = io.TextIOWrapper(buffer, encoding, stream.errors, line_buffering=True)
            setattr(sys, name, adapted)


# Sockets.

_TCP_NAMES: Final = {"TCP_KEEPIDLE": "TCP_KEEPALIVE"} if MACOS else {}


def keep_alive(connection: socket.socket, tcp_options: Mapping[str, int]) -> None:
    """Enable keepalive probes on a connection, and set those TCP options that the system has.

    Args:
        tcp_options: values by the option's name on Linux, such as "TCP_KEEPIDLE".
    """
    set_option(connection, socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in tcp_options.items():
        if (option := getattr(socket, _TCP_NAMES.get(name, name), None)) is not None:
            set_option(connection, socket.IPPROTO_TCP, option, value)


def keep_alive_by_number(descriptor: int, tcp_options: Mapping[str, int]) -> None:
    """Do the same as `keep_alive` for a library's socket, if that uses TCP."""
    # Without this flag, a default timeout would make the library's socket non-blocking too.
    kind = socket.SOCK_STREAM | getattr(socket, "SOCK_NONBLOCK", 0)
    with socket.socket(type=kind, fileno=socket.dup(descriptor)) as copy:
        if copy.family in (socket.AF_INET, socket.AF_INET6):
            keep_alive(copy, tcp_options)


def set_option(connection: socket.socket, level: int, option: int, value: int | bytes) -> None:
    """Set an option of a connection, unless the peer has already reset it.

    macOS then fails with EINVAL (setsockopt(2)). The next read reports the reset, as on Linux.
    """
    try:
        connection.setsockopt(level, option, value)
    except OSError as error:
        if not (MACOS and error.errno == errno.EINVAL):
            raise
