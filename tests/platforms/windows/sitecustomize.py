"""An emulation of Windows with Python 3.11 for a Python process on Linux.

It covers what Windows lacks, and the differences that have broken raftcoord there.
"""

import asyncio
import errno
import io
import os
import signal
import sys
import time
from asyncio import selector_events
from types import SimpleNamespace

import click.core

MISSING_MODULES = ("fcntl", "grp", "pwd", "resource", "termios", "uvloop")
MISSING = {
    os: "O_CLOEXEC O_DIRECTORY fdatasync fork geteuid getpgid getsid killpg pread pwrite"
    " register_at_fork uname waitid",
    signal: "SIGALRM SIGCHLD SIGCONT SIGHUP SIGKILL SIGQUIT SIGSTOP SIGURG pthread_kill",
    time: "CLOCK_BOOTTIME CLOCK_MONOTONIC clock_gettime",
}


class ProactorTransport(selector_events._SelectorSocketTransport):
    """A transport that delivers a bytearray, like that of asyncio/proactor_events.py."""

    def _read_ready__data_received(self):
        try:
            data = self._sock.recv(self.max_size)
        except BlockingIOError:
            return
        except OSError as error:
            self._force_close(error)
            return
        if data:
            self._protocol.data_received(bytearray(data))
        else:
            self._read_ready__on_eof()


class ProactorLoop(asyncio.SelectorEventLoop):
    def _make_socket_transport(self, sock, protocol, waiter=None, *, extra=None, server=None, **_):
        return ProactorTransport(self, sock, protocol, waiter, extra, server)

    def add_signal_handler(self, *_):
        raise NotImplementedError


class FileIO(io.FileIO):
    """A file that reports a pipe without a reader as EINVAL."""

    def write(self, data):
        try:
            return super().write(data)
        except BrokenPipeError:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL)) from None


def in_code_page(stream):
    buffer = io.BufferedWriter(FileIO(stream.fileno(), "w", closefd=False))
    return io.TextIOWrapper(buffer, "cp1252", stream.errors, line_buffering=True)


asyncio.new_event_loop = asyncio.events.new_event_loop = ProactorLoop
io.FileIO = FileIO
sys.stdout = sys.__stdout__ = in_code_page(sys.stdout)
sys.stderr = sys.__stderr__ = in_code_page(sys.stderr)
sys.modules.update(dict.fromkeys(MISSING_MODULES))
for module, names in MISSING.items():
    for name in names.split():
        delattr(module, name)
# Only for click, which then expands the arguments: pathlib would break under this name.
click.core.os = SimpleNamespace(**vars(os) | {"name": "nt"})
