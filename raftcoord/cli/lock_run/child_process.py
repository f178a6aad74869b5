"""Starting the command, forwarding signals to it, and ending it before its lock is lost."""

from __future__ import annotations

import errno
import math
import os
import secrets
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, nullcontext, suppress
from pathlib import Path
from types import FrameType

from raftcoord.cli.lock_run.descendants import Descendants
from raftcoord.cli.lock_run.terminal import JobControl, Terminal
from raftcoord.cli.lock_run.watchdog import Watchdog
from raftcoord.cli.lock_run.witness import BACKGROUND_IO
from raftcoord.cli.shared.common import warn
from raftcoord.client import Grant, extensions
from raftcoord.client.runtime.clock import now

LOST = 76
NOT_EXECUTABLE, NOT_FOUND = 126, 127
POLL_INTERVAL = 0.1
"""Longest time in seconds between two checks of the lock and the command."""
STALL = 0.5
"""Seconds between two checks from which this process counts as having been stopped."""
KILL_MARGIN = 0.5
"""Seconds before the lease expires at which the command is killed."""
TERM_GRACE = 5.0
"""Seconds between SIGTERM and SIGKILL if an operator released the lock by force."""
SAME_INTERRUPT = 0.25
"""Seconds within which a further SIGINT counts as the same Ctrl-C. A caller such as `npm` forwards
the signal that the terminal has also sent to `lock run`."""
_NOT_FORWARDED = frozenset((signal.SIGKILL, signal.SIGSTOP, signal.SIGCHLD, *BACKGROUND_IO))
_ENDING = frozenset((signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM))
_COERCED_LOCALES = ("C.UTF-8", "C.utf8", "UTF-8")


def inherited_descriptors() -> list[int]:
    """Return the descriptors above 2 that the caller has passed, as for `<(...)` or `3>log`.

    Call this before the client starts: on macOS, a new socket is inheritable for a moment.
    """
    try:
        candidates = [int(name) for name in os.listdir("/dev/fd")]
    except OSError:  # Linux without /proc
        candidates = list(range(1_024))
    found = []
    for descriptor in candidates:
        with suppress(OSError):
            if descriptor > 2 and os.get_inheritable(descriptor):
                found.append(descriptor)
    return found


def run_with(
    grant: Grant,
    ttl: float,
    command: Sequence[str],
    descriptors: Sequence[int],
    terminal: Terminal | None,
) -> int:
    """Run a command in its own process group, forward signals to it, and return its exit status.

    The command and its descendants have ended when this returns or raises, so the caller may
    release the lock.

    Args:
        descriptors: those that the command inherits besides the standard streams.
    """
    environment = _callers_environment()
    environment |= {"RAFTCOORD_LOCK": grant.name, "RAFTCOORD_TOKEN": str(grant.token)}
    mark = f"_RAFTCOORD_RUN_{secrets.token_hex(8)}"  # a nested `lock run` adds its own
    environment[mark] = "1"
    descendants = Descendants(mark, os.getsid(0))
    job: JobControl | None = None
    interrupted_at = -math.inf
    extensions.omit_stall_warning(grant)  # its advice is for programs that use the library

    def note_interrupt() -> None:
        """Protect the command's clean-up: `subprocess.run` kills its child 0.25 s after Ctrl-C."""
        nonlocal interrupted_at
        interrupted_at = now()
        # Once this process is dead, nothing notices a forced release. So the command gets no more
        # time than it could have after one anyway.
        watchdog.allow_clean_up(interrupted_at + ttl / 3 + TERM_GRACE, descendants)

    def forward(number: int) -> None:
        if number == signal.SIGINT:
            if now() - interrupted_at < SAME_INTERRUPT:
                return
            note_interrupt()
        if number in _ENDING:
            descendants.search()  # while their parents live
        if job is not None:
            job.note_forwarded(number)
        if number != signal.SIGCONT or may_resume():  # the watchdog stops before it kills
            descendants.signal_group(number)
        if number in _ENDING and may_resume():
            descendants.signal_group(signal.SIGCONT)  # a stopped process would leave it pending

    def may_resume() -> bool:
        return grant.remaining() > KILL_MARGIN and not watchdog.has_expired

    # Set these up before starting the command, so that it never runs unprotected.
    with (
        closing(Watchdog(mark, warn)) as watchdog,
        _catching_signals() as deliver_to,
        terminal.shared() if terminal else nullcontext() as prepare,
    ):
        watchdog.update(_deadline(grant), descendants)
        if not grant.remaining():
            return _report_loss(grant, "the command was not started")
        try:
            process = _start(command, environment, descriptors, prepare)
        except OSError as error:
            warn(f"{command[0]} cannot be run: {error.strerror}")
            return NOT_EXECUTABLE if isinstance(error, PermissionError) else NOT_FOUND
        descendants.group = process.pid
        try:
            watchdog.update(_deadline(grant), descendants)
            if terminal is not None:
                job = JobControl(terminal, process, descendants, may_resume, note_interrupt)
            with job or nullcontext():
                deliver_to(forward)
                is_lost = _watch(process, descendants, grant, ttl, watchdog, job)
        finally:
            # Also ends the command after an error here: the caller is about to release the lock.
            descendants.kill()
            process.wait()
    if is_lost:
        return _report_loss(grant, "the command was ended")
    code = process.returncode
    return 128 - code if code < 0 else code


def _callers_environment() -> dict[str, str]:
    """Return the environment without the LC_CTYPE that Python sets in the C locale (PEP 538)."""
    environment = dict(os.environ)
    if environment.get("LC_CTYPE") in _COERCED_LOCALES:
        with suppress(OSError):  # without /proc, the original value is unknown
            original = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
            del environment["LC_CTYPE"]
            for entry in original:
                if entry.startswith("LC_CTYPE="):
                    environment["LC_CTYPE"] = entry.removeprefix("LC_CTYPE=")
    return environment


def _start(
    command: Sequence[str],
    environment: Mapping[str, str],
    descriptors: Sequence[int],
    prepare: Callable[[], None] | None,
) -> subprocess.Popen[bytes]:
    """Start a command. Like execvp(3), give a script without `#!` to the shell.

    Args:
        prepare: runs in the child before exec. It must take no lock that a thread could hold.
    """
    try:
        return subprocess.Popen(
            command,
            env=environment,
            pass_fds=descriptors,
            process_group=0,
            preexec_fn=prepare,  # noqa: PLW1509
        )
    except OSError as error:
        script = shutil.which(command[0]) if error.errno == errno.ENOEXEC else None
        # As shells do, take a null byte in the first line for a program of another platform.
        if script is None or b"\0" in _first_line(script):
            raise
    return _start(["/bin/sh", "--", script, *command[1:]], environment, descriptors, prepare)


def _first_line(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.readline(256)


def _deadline(grant: Grant) -> float:
    """Return the time at which the command must be killed without a renewal (`clock.now`)."""
    return extensions.lease_deadline(grant) - KILL_MARGIN


def _report_loss(grant: Grant, consequence: str) -> int:
    reason = extensions.loss_reason(
        grant, after_stall="`lock run` was suspended or stalled for longer than --ttl allows"
    )
    warn(f"lock {grant.name} was lost ({reason}); {consequence}")
    return LOST


def _watch(
    process: subprocess.Popen[bytes],
    descendants: Descendants,
    grant: Grant,
    ttl: float,
    watchdog: Watchdog,
    job: JobControl | None,
) -> bool:
    """Wait for the command to exit. Return whether it was terminated because of a lost lock."""
    terminated_at: float | None = None
    checked_at = patient_until = now()
    while True:
        has_exited = process.poll() is not None
        left = grant.remaining() - KILL_MARGIN
        if now() - checked_at > STALL:
            patient_until = now() + left / 2  # after `fg`, no renewal has had its chance yet
        checked_at = now()
        is_forced = extensions.is_released_by_force(grant)
        # Renewals are sent every third of the TTL, so with one third left two have failed.
        is_expiring = left < ttl / 3 and now() >= patient_until
        if terminated_at is None and not has_exited and (is_forced or is_expiring):
            terminated_at = now()
            descendants.signal_others(signal.SIGTERM)
            descendants.signal_group(signal.SIGTERM)
        if is_forced and terminated_at is not None:
            left = terminated_at + TERM_GRACE - now()
            watchdog.update(terminated_at + TERM_GRACE, descendants)
        else:
            watchdog.update(_deadline(grant), descendants)
        if has_exited:
            was_killed = watchdog.has_expired and process.returncode == -signal.SIGKILL
            return was_killed or terminated_at is not None
        if left <= 0 or watchdog.has_expired:
            descendants.kill()
            return True
        try:
            process.wait(min(left, POLL_INTERVAL))
        except subprocess.TimeoutExpired:
            descendants.note()
            if job is not None:
                job.follow()


@contextmanager
def _catching_signals() -> Iterator[Callable[[Callable[[int], None]], None]]:
    """Catch the signals to forward, and buffer them until the yielded function names a receiver.

    Ignored signals stay ignored, here and in the command: `nohup` and shells that start a job in
    the background rely on that.
    """
    early: list[int] = []
    receive: Callable[[int], None] = early.append

    def catch(number: int, frame: FrameType | None) -> None:
        receive(number)

    def deliver_to(receiver: Callable[[int], None]) -> None:
        nonlocal receive
        receive = receiver
        for number in early:
            receive(number)

    before = {}
    for number in signal.valid_signals() - _NOT_FORWARDED:
        if signal.getsignal(number) is not signal.SIG_IGN:
            with suppress(OSError, ValueError):  # the C library reserves some signals
                before[number] = signal.signal(number, catch)
    try:
        yield deliver_to
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
