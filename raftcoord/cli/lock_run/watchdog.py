"""The processes that kill the command when `lock run` cannot, because it is dead or stopped.

Either way the lease is no longer renewed. `lock run` therefore writes a line to two children
whenever its orders change: the command's group, the end of its clean-up, the deadline, and the
descendants noted so far. Both children have their own session, out of reach of the terminal's
signals.

- The *timer* runs `guard`. It kills the command at the deadline, or when its input ends. A
  shell cannot: `read` has no portable timeout, and `sleep` does not count a system suspend.
- The *shell* only waits for the end of its input, and then runs `guard` with the last line. Its
  command line names neither Python nor raftcoord, so that killing those by name spares it.

The end of the clean-up is 0, except for a while after Ctrl-C. If `lock run` dies then, the command
runs on until that time or the deadline, because the lock stays held until its lease ends.
"""

from __future__ import annotations

import json
import math
import os
import select
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from raftcoord.cli.lock_run.descendants import Descendants
from raftcoord.local.processes import Identity
from raftcoord.shared.system import SUSPEND_CLOCK

CLOCK_INTERVAL = 0.1
"""Longest sleep of the timer in seconds. A timeout does not count the time of a system suspend."""
_NO_GROUP = "-"
_SHELL = """
group=- until=0 orders='inf []'
while read -r first second rest; do group=$first until=$second orders=$rest; done
[ "$until" != 0 ] || { [ "$group" != - ] && kill -s STOP -- "-$group"; } || group=-
printf '%s %s %s\\n' "$group" "$until" "$orders" | eval "$SWEEP" && exit
[ "$group" != - ] && kill -s KILL -- "-$group"
"""
_PROGRAM = f"""
import sys
_, mark, session, *sys.path = sys.argv
from {__name__} import guard
guard(mark, int(session))
"""


class Watchdog:
    """The timer and the shell, as `lock run` sees them.

    Args:
        mark: the name of the variable that only the command's descendants have.
        warn: prints a warning. It is passed in so that the timer need not import the client.
    """

    def __init__(self, mark: str, warn: Callable[[str], None]) -> None:
        program = _timer_command(mark)
        self._warn = warn
        self._children = [_Child(["/bin/sh", "-c", _SHELL], SWEEP=shlex.join(program))]
        self._timer: _Child | None = None
        try:
            self._timer = _Child(program)
            self._children.append(self._timer)
        except OSError as error:
            self._give_up_timer(f"cannot be started ({error})")
        self._deadline = math.inf
        self._had_expired = False
        self._clean_up_until = 0.0

    @property
    def has_expired(self) -> bool:
        """Whether the timer may have fired."""
        return self._had_expired or _now() >= self._deadline

    def update(self, deadline: float, descendants: Descendants) -> None:
        """Have the descendants killed at `deadline` (`clock.now`), unless another call moves it."""
        noted = json.dumps(sorted((one.pid, one.birth) for one in descendants.noted))
        group = descendants.group or _NO_GROUP
        until = self._clean_up_until if _now() < self._clean_up_until else 0
        for child in self._children:
            child.send(f"{group} {until!r} {deadline!r} {noted}\n".encode())
        # Checked after the write, because this process may have been stopped just before it.
        self._had_expired = self.has_expired
        self._deadline = deadline
        if self._timer is not None and (status := self._timer.process.poll()) is not None:
            self._give_up_timer(f"has ended with status {status}")

    def allow_clean_up(self, until: float, descendants: Descendants) -> None:
        """Let the command run until this time or the deadline if this process dies."""
        self._clean_up_until = until
        self.update(self._deadline, descendants)

    def _give_up_timer(self, failure: str) -> None:
        self._timer = None
        self._warn(
            f"the watchdog process {failure}; do not suspend `lock run`,"
            " or the command may keep running after the lock is lost"
        )

    def close(self) -> None:
        """End the watchdog without any effect on the command."""
        for child in self._children:
            child.close()


def _timer_command(mark: str) -> list[str]:
    """Return a command that runs `guard` with the modules that this process would import.

    A launcher such as shiv or Nix may have extended `sys.path`, and the package may be in a zip
    file. Under `python -I`, variables such as PYTHONHOME are meant only for the command.
    """
    flags = {"-E": sys.flags.ignore_environment, "-s": sys.flags.no_user_site}
    flags["-S"] = sys.flags.no_site
    python = [sys.executable, *(flag for flag, is_set in flags.items() if is_set)]
    return [*python, "-c", _PROGRAM, mark, str(os.getsid(0)), *map(str, sys.path)]


class _Child:
    """A process that reads orders. If it is killed or stopped, `lock run` continues without it."""

    def __init__(self, command: Sequence[str], **variables: str) -> None:
        reader, self._writer = os.pipe()
        self.process = subprocess.Popen(
            command,
            env=os.environ | variables,
            stdin=reader,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        os.set_blocking(self._writer, False)
        # While this end is open too, a write never raises SIGPIPE, which would be forwarded.
        self._reader = reader
        self._line = b""
        self._unsent = b""

    def send(self, line: bytes) -> None:
        """Write a line if it is new. If the pipe is full, later calls write the rest."""
        if not self._unsent and line != self._line:
            self._line = self._unsent = line
        if self._unsent:
            with suppress(BlockingIOError):
                self._unsent = self._unsent[os.write(self._writer, self._unsent) :]

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._writer)
        os.close(self._reader)


def _now() -> float:
    """Return the client's `clock.now`, whose import would double the timer's start-up time."""
    assert SUSPEND_CLOCK is not None
    return time.clock_gettime(SUSPEND_CLOCK)


def guard(mark: str, session: int) -> None:
    """Kill the descendants whenever the latest deadline passes, and at the end of the input."""
    descendants = Descendants(mark, session)
    deadline = math.inf
    clean_up_until = 0.0
    unfinished = b""
    while True:
        if not select.select([0], [], [], max(min(deadline - _now(), CLOCK_INTERVAL), 0))[0]:
            if _now() >= deadline:
                if descendants.group is None:
                    # `lock run` was stopped before it could name the group, and macOS may hide the
                    # mark. The input is still open, so the parent is `lock run`.
                    descendants.note_command(os.getppid())
                descendants.kill()
                # Keep guarding: `lock run` may have been stopped before it started the command.
                deadline = math.inf
        elif received := os.read(0, 65_536):
            *lines, unfinished = (unfinished + received).split(b"\n")
            if lines:
                group, clean_up, until, noted = lines[-1].decode().split(" ", 3)
                clean_up_until = float(clean_up)
                deadline = float(until)
                descendants.group = None if group == _NO_GROUP else int(group)
                descendants.noted = {Identity(pid, birth) for pid, birth in json.loads(noted)}
        else:
            if clean_up_until and descendants.group is not None:
                _wait_for_exit(Identity.of(descendants.group), min(clean_up_until, deadline))
            descendants.kill()
            return


def _wait_for_exit(command: Identity, deadline: float) -> None:
    while (left := deadline - _now()) > 0 and command.is_alive():
        time.sleep(min(left, CLOCK_INTERVAL))
