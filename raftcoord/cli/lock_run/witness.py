"""A child process that reveals which of the terminal's signals a process group has received.

The terminal signals whole groups, and `lock run` is not in the command's. The command's own status
is no substitute: `timeout` ignores the SIGTTIN that stops its child, and a command that dies of
SIGINT may have been the only target of `kill`. Nor does a signal handler learn whether the rest of
its group was signalled too.

So each group gets an idle member. It stops with the group, which waitpid(2) reports, and writes a
byte for SIGINT and SIGQUIT. Its input is a pipe, so that it ends with `lock run`.

Programs also signal their own group, as `timeout -s INT` does. Only the sender tells that from a
key, and only sigwaitinfo(2) reveals the sender. A nested `lock run` that repeats a key announces
this with `KEY_NOTICE`. macOS lacks the call, so no signal counts as a key there.

The witness is a fork, not a program such as `cat`. After exec, a child can no longer be moved to
the command's group. And if it is started there, a stop before its exec blocks the parent for good.
"""

from __future__ import annotations

import fcntl
import os
import select
import signal
from collections.abc import Iterator
from contextlib import suppress

from raftcoord.shared import system

BACKGROUND_IO = (signal.SIGTTIN, signal.SIGTTOU)
"""The signals for a group that uses the terminal without being in the foreground."""
KEY_NOTICE = signal.SIGURG
"""Sent to a group just before the signal of a key is repeated there. It is ignored by default."""
_KEYS = (signal.SIGINT, signal.SIGQUIT)


class Witness:
    """The observer of a process group, at first the caller's. Create it before any thread.

    Args:
        only_keys: true reports SIGINT and SIGQUIT at once, but only if they come from the keyboard.
            False reports them from any sender, but only after `close`.
    """

    def __init__(self, *, only_keys: bool) -> None:
        lifeline, self._lifeline = os.pipe()
        self._reports, reports = os.pipe()
        os.set_blocking(self._reports, False)
        os.set_blocking(reports, False)
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        try:
            self._pid = os.fork()
            if not self._pid:
                _observe(lifeline=lifeline, reports=reports, only_keys=only_keys)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        os.close(lifeline)
        os.close(reports)
        self._has_ended = False
        self._is_closed = False

    def join(self, group: int) -> None:
        """Move to another group of the session; 0 for a new one."""
        with suppress(PermissionError, ProcessLookupError):  # the group or the witness has ended
            os.setpgid(self._pid, group)

    def reclaim_from(self, group: int) -> None:
        """Have the witness take the foreground from this group if `lock run` is killed.

        Otherwise, a caller that kills it after a timeout could no longer read its terminal.
        """
        with suppress(BrokenPipeError):
            os.write(self._lifeline, b"%d " % group)

    def stop_signal(self) -> int | None:
        """Return the signal that has stopped the group since the last call, unless it continued."""
        return self._wait(os.WNOHANG)

    def received(self) -> set[int]:
        """Return the signals that have been reported since the last call. Exact after `close`."""
        with suppress(BlockingIOError):
            return set(os.read(self._reports, 4_096))
        return set()

    def resume(self) -> None:
        """Continue only the witness, which observes nothing while it is stopped."""
        if not self._has_ended:
            with suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGCONT)

    def close(self) -> None:
        """End the witness. It exits by itself, because SIGKILL could hide a pending SIGINT."""
        if not self._is_closed:
            self._is_closed = True
            os.close(self._lifeline)
        while not self._has_ended:
            self.resume()
            self._wait(0)

    def _wait(self, options: int) -> int | None:
        """Return the signal that has stopped the witness, or record its end."""
        if self._has_ended:
            return None
        pid, status = os.waitpid(self._pid, os.WUNTRACED | options)
        if pid and os.WIFSTOPPED(status):
            return os.WSTOPSIG(status)
        self._has_ended = bool(pid)
        return None


def _observe(*, lifeline: int, reports: int, only_keys: bool) -> None:
    """Be the witness until the lifeline closes, then exit. All signals are blocked at first."""
    try:
        os.dup2(lifeline, 0)
        os.dup2(reports, 1)
        # This closes the lifeline's other end. An earlier witness's may stay open, so close the
        # later witness first.
        os.closerange(2, max(lifeline, reports) + 1)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, (signal.SIGTSTP, *BACKGROUND_IO))
        observed = {key for key in _KEYS if signal.getsignal(key) is not signal.SIG_IGN}
        if only_keys and system.LINUX:
            for key in _pressed_keys():
                if key in observed:
                    os.write(1, bytes([key]))
        else:
            groups = b"".join(iter(lambda: os.read(0, 64), b"")).split()
            if groups:
                _reclaim_foreground(int(groups[-1]))
            if not only_keys:
                os.write(1, bytes(signal.sigpending() & observed))
    finally:
        os._exit(0)


def _reclaim_foreground(group: int) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTOU])
    with suppress(OSError):  # the terminal has hung up
        terminal = os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)
        if os.tcgetpgrp(terminal) == group:
            os.tcsetpgrp(terminal, os.getpgrp())


def _pressed_keys() -> Iterator[int]:
    """Yield the signals that come from the keyboard, until the input ends and none is pending."""
    fcntl.fcntl(0, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(0, fcntl.F_SETFL, os.O_ASYNC)  # the end of the input raises SIGIO
    awaited = (*_KEYS, KEY_NOTICE, signal.SIGIO)
    notice = None
    while True:
        has_ended = bool(select.select([0], [], [], 0)[0])
        taken = system.take_signal(awaited, wait=not has_ended)
        if taken is None:
            return
        if taken.number == KEY_NOTICE:
            notice = taken
        elif taken.number in _KEYS:
            # Of two pending signals, the one with the lower number comes first.
            notice = system.take_signal([KEY_NOTICE], wait=False) or notice
            # The parent is this group's own `lock run`, which only forwards signals.
            is_repeated = notice is not None and notice.sender == taken.sender != os.getppid()
            if taken.is_from_kernel or is_repeated:
                yield taken.number
