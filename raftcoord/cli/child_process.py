"""`raftcoord lock run`: a child process that never runs without its lock."""

from __future__ import annotations

import os
import secrets
import shlex
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from types import FrameType

from raftcoord.cli.common import warn
from raftcoord.cli.descendants import Descendants
from raftcoord.client import Grant
from raftcoord.client.runtime.clock import now
from raftcoord.local.processes import PYTHON, SOURCE

LOST = 76
NOT_EXECUTABLE, NOT_FOUND = 126, 127
POLL_INTERVAL = 0.1
"""Longest time in seconds between two checks of the lock and the command."""
KILL_MARGIN = 0.5
"""Seconds before the lease expires at which the command is killed."""
TERM_GRACE = 5.0
"""Seconds between SIGTERM and SIGKILL if an operator released the lock by force."""
_NOT_FORWARDED = frozenset(
    (signal.SIGKILL, signal.SIGSTOP, signal.SIGCHLD, signal.SIGTTIN, signal.SIGTTOU, signal.SIGTSTP)
)
_ENDING = frozenset((signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM))
_STDIN = 0
_BACKGROUND_IO = (signal.SIGTTIN, signal.SIGTTOU)
_WATCHDOG = """
read -r group && read -r _
[ "$group" ] && kill -s STOP -- "-$group" || group=
eval "$SWEEP" '"$group"' && exit
[ "$group" ] && kill -s KILL -- "-$group"
"""
"""Shell script that kills the command's descendants when this process ends, even by SIGKILL.

Its command line names neither Python nor raftcoord, so that killing those by name spares it.
"""


def run_with(grant: Grant, ttl: float, command: Sequence[str]) -> int:
    """Run a command in its own process group, forward signals to it, and return its exit status.

    The command and its descendants have ended when this returns or raises, so the caller may
    release the lock.
    """
    environment = {**os.environ, "RAFTCOORD_LOCK": grant.name, "RAFTCOORD_TOKEN": str(grant.token)}
    mark = f"_RAFTCOORD_RUN_{secrets.token_hex(8)}"  # a nested `lock run` adds its own
    environment[mark] = "1"
    # Set up both before starting the command, so that it never runs unprotected.
    with _watchdog(mark) as watchdog, _forwarding_signals() as forward:
        try:
            process = subprocess.Popen(command, env=environment, process_group=0)
        except OSError as error:
            warn(f"{command[0]} cannot be run: {error.strerror}")
            return NOT_EXECUTABLE if isinstance(error, PermissionError) else NOT_FOUND
        descendants = Descendants(mark, os.getsid(0), process.pid)
        try:
            watchdog(process.pid)
            forward(descendants)
            with _Terminal(process, descendants, grant) as terminal:
                lost = _watch(process, descendants, grant, ttl, terminal)
        finally:
            # Also ends the command after an error here: the caller is about to release the lock.
            descendants.kill()
            process.wait()
    if lost:
        why = grant._held.loss_reason()
        warn(f"lock {grant.name} was lost ({why}); the command was ended")
        return LOST
    code = process.returncode
    return 128 - code if code < 0 else code


def _watch(
    process: subprocess.Popen[bytes],
    descendants: Descendants,
    grant: Grant,
    ttl: float,
    terminal: _Terminal,
) -> bool:
    """Wait for the command to exit. Return whether it was terminated because of a lost lock."""
    kill_at = 0.0
    while True:
        left = grant.remaining() - KILL_MARGIN
        try:
            process.wait(max(min(left, POLL_INTERVAL), 0.01))
        except subprocess.TimeoutExpired:
            terminal.follow_suspension()
        else:
            return kill_at > 0
        # After a forced release the lock is lost but its session is still alive.
        is_forced = grant.lost.is_set() and grant._held.lease.end_reason is None
        # Renewals are sent every third of the TTL, so with one third left two have failed.
        if not kill_at and (is_forced or left < ttl / 3):
            kill_at = now() + (TERM_GRACE if is_forced else max(left, 0.0))
            descendants.signal_others(signal.SIGTERM)
            descendants.signal_group(signal.SIGTERM)
        if left <= 0 if not is_forced else now() >= kill_at:
            descendants.kill()
            process.wait()
            return True


@contextmanager
def _watchdog(mark: str) -> Iterator[Callable[[int], None]]:
    """Start a watchdog that kills the command if this process dies and stops renewing the lock.

    Yields a function that registers the command's process group.
    """
    sweep = shlex.join([*PYTHON, "-m", Descendants.__module__, mark, str(os.getsid(0))])
    watchdog = subprocess.Popen(
        ["/bin/sh", "-c", _WATCHDOG],
        env={**os.environ, "SWEEP": f"cd {shlex.quote(str(SOURCE))}; {sweep}"},
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
        bufsize=0,
    )

    def register(group: int) -> None:
        assert watchdog.stdin is not None
        with suppress(OSError):  # the watchdog was killed; continue without it
            watchdog.stdin.write(b"%d\n" % group)

    try:
        yield register
    finally:
        watchdog.kill()
        watchdog.wait()


@contextmanager
def _forwarding_signals() -> Iterator[Callable[[Descendants], None]]:
    """Forward signals to the command's group, buffering any that arrive before it has started.

    Ignored signals stay ignored, here and in the command: `nohup` and shells that start a job in
    the background rely on that.
    """
    descendants: Descendants | None = None
    early: list[int] = []

    def forward(number: int, frame: FrameType | None) -> None:
        if descendants is None:
            early.append(number)
            return
        if number in _ENDING:
            descendants.search()  # while their parents live
        descendants.signal_group(number)

    def register(started: Descendants) -> None:
        nonlocal descendants
        descendants = started
        for number in early:
            forward(number, None)

    before = {}
    for number in signal.valid_signals() - _NOT_FORWARDED:
        if signal.getsignal(number) is not signal.SIG_IGN:
            with suppress(OSError, ValueError):  # the C library reserves some signals
                before[number] = signal.signal(number, forward)
    try:
        yield register
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


class _Terminal:
    """Job control for the command.

    Only the foreground process group may read from the terminal, so this process passes the
    foreground on to the command. If the command is suspended (Ctrl-Z), this process suspends itself
    too, which returns control to the shell.
    """

    def __init__(
        self, process: subprocess.Popen[bytes], descendants: Descendants, grant: Grant
    ) -> None:
        self._process = process
        self._descendants = descendants
        self._grant = grant
        self._own = os.getpgrp()
        self._is_tty = os.isatty(_STDIN)

    def __enter__(self) -> _Terminal:
        self._ignored = signal.signal(signal.SIGTTOU, signal.SIG_IGN)
        self._pass_foreground(self._process.pid)
        self._began_suspended = self._is_suspended()
        return self

    def __exit__(self, *error: object) -> None:
        self._reclaim_foreground()
        signal.signal(signal.SIGTTOU, self._ignored)

    def follow_suspension(self) -> None:
        """Suspend this process if the command was suspended, and resume both together."""
        if self._began_suspended or self._is_suspended():
            self._began_suspended = False
            self._reclaim_foreground()
            # The terminal has stopped only the command's group. Others would outlive the lease.
            self._descendants.signal_others(signal.SIGSTOP)
            os.kill(0, signal.SIGSTOP)
            # Resumed by SIGCONT. The lease was not renewed in the meantime.
            if self._grant.remaining() > KILL_MARGIN:
                self._pass_foreground(self._process.pid)
                self._descendants.signal_others(signal.SIGCONT)
                self._descendants.signal_group(signal.SIGCONT)

    def _is_suspended(self) -> bool:
        """Return whether the command has been suspended since the last call.

        A command that stopped only because it used the terminal before it was in the foreground is
        resumed instead.
        """
        # waitid(2) could leave an exit status for Popen, but macOS lacks it before Python 3.13.
        try:
            pid, status = os.waitpid(self._process.pid, os.WUNTRACED | os.WNOHANG)
        except ChildProcessError:  # the command has ended, and SIGCHLD is ignored
            return False
        if not pid:
            return False
        if not os.WIFSTOPPED(status):
            self._process.returncode = os.waitstatus_to_exitcode(status)
            return False
        if os.WSTOPSIG(status) in _BACKGROUND_IO and self._foreground() == pid:
            self._descendants.signal_group(signal.SIGCONT)
            return False
        return True

    def _foreground(self) -> int:
        with suppress(OSError):
            return os.tcgetpgrp(_STDIN)
        return 0

    def _pass_foreground(self, group: int) -> None:
        # A background job must not change the foreground process group.
        if self._is_tty and self._foreground() == self._own:
            with suppress(OSError):
                os.tcsetpgrp(_STDIN, group)

    def _reclaim_foreground(self) -> None:
        if self._is_tty and self._foreground() == self._process.pid:
            with suppress(OSError):
                os.tcsetpgrp(_STDIN, self._own)
