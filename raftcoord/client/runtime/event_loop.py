"""The background thread's event loop: asyncio's, with fewer system calls, and safe under gevent.

Each system call releases the GIL. If another thread is computing, it then keeps the GIL for the
interpreter's switch interval of 5 ms, which is longer than a commit takes. A request needs four
calls in this thread: the wait for the caller, `send`, the wait for the response, and `recv`.
asyncio adds a poll of the sockets before each step of a task, and reads its wake-up socket twice.

So this loop skips the polls between a few steps, and reads the wake-up socket once, when the
request has been sent. A shorter switch interval would slow down the whole program. I/O in the
caller's thread would need a second implementation of retries and failover.
"""

import asyncio
import os
import selectors
import socket
import threading
from contextlib import suppress
from time import monotonic
from typing import Any, Final

MAX_SKIPPED: Final = 8
"""Polls that may be skipped in a row, so that busy tasks do not keep responses waiting."""
SKIP_FOR: Final = 0.02
"""Seconds after a poll in which others may be skipped. After a stall of the process, the responses
that have arrived must be read before their timeouts fire."""
READ_SIZE: Final = 64 * 1024
"""Bytes per `recv`. For asyncio's 256 KiB, glibc calls `mmap`, `mremap` and `munmap` each time."""


class RunningLoop:
    """Switch for asyncio's per-thread "running loop", so that several loops can share a thread.

    gevent and eventlet run all "threads" as greenlets in one thread, but asyncio allows one running
    loop per thread. Greenlets switch while a loop waits for its sockets, so the client's loop
    restores the previous value for the duration of each `select`.
    """

    def __init__(self) -> None:
        self._other: asyncio.AbstractEventLoop | None = None

    def swap(self) -> None:
        """Exchange the client's loop and the other one."""
        other, self._other = self._other, asyncio._get_running_loop()
        asyncio._set_running_loop(other)


class _Loop(asyncio.SelectorEventLoop):
    """A loop that leaves its wake-up socket to `clear_wake_ups`.

    `_read_from_self` and `max_size` are undocumented. If asyncio renames them, only speed suffers.
    """

    _ssock: socket.socket
    was_woken = False

    async def create_connection(self, *args: Any, **options: Any) -> Any:
        connected: Any = await super().create_connection(*args, **options)
        connected[0].max_size = READ_SIZE
        return connected

    async def getaddrinfo(self, host: Any, port: Any, *, flags: int = 0, **options: Any) -> Any:
        """Parse an IPv6 address with a zone, for which asyncio would use its default executor.

        Host names never come here; see `raftcoord.shared.resolver`.
        """
        return socket.getaddrinfo(host, port, flags=flags | socket.AI_NUMERICHOST, **options)

    def _read_from_self(self) -> None:
        self.was_woken = True

    def clear_wake_ups(self) -> None:
        """Read the wake-up socket, so that the loop can sleep again."""
        self.was_woken = False
        with suppress(BlockingIOError):
            self._ssock.recv(4096)


def new_loop(running_loop: RunningLoop) -> asyncio.AbstractEventLoop:
    """Create a loop that can share its thread with other loops."""
    swap, process = running_loop.swap, os.getpid()

    class Selector(selectors.DefaultSelector):  # defined late: the base may be patched
        skipped, polled_at = 0, 0.0

        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            self.skipped += 1
            may_skip = self.skipped <= MAX_SKIPPED and monotonic() < self.polled_at + SKIP_FOR
            if timeout == 0 and may_skip:
                return []
            if loop.was_woken:
                loop.clear_wake_ups()
                return []  # a job may have arrived since asyncio chose the timeout
            swap()
            try:
                return super().select(timeout)
            finally:
                # Unlike a thread, a greenlet survives a fork. In the child it would read the
                # parent's responses from the shared sockets, so it stops for good.
                if os.getpid() != process:
                    threading.Event().wait()
                swap()
                self.skipped, self.polled_at = 0, monotonic()

    loop = _Loop(Selector())
    return loop
