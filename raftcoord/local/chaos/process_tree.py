"""A user's command with all its descendants, which can be frozen and killed together.

A process group is not enough: `raftcoord lock run`, `timeout` and daemons leave it. Parent ids are
not enough either, because init adopts orphans. So each command runs below a reaper, which is this
module run as a program. On Linux, the reaper adopts the orphans (prctl(2)). Elsewhere, an orphan is
found only while it stays in the reaper's session.

The reaper kills its descendants when its standard input closes. That also happens if the process
that started it dies of SIGKILL, so a frozen process is never left behind.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Collection, Iterator, Mapping, Sequence

from raftcoord.local.processes import PYTHON, SOURCE, Identity, descendants
from raftcoord.shared.system import LINUX

PR_SET_CHILD_SUBREAPER = 36
NOT_EXECUTABLE, NOT_FOUND = 126, 127
KILL_TIMEOUT = 5.0
"""Seconds to wait for killed processes. One that hangs in the kernel is left to its reaper."""
_killing = threading.Lock()
"""Keeps a thread of the reaper from killing the other one's `ps`, which is a descendant too."""


class ProcessTree:
    """A command that runs in the current folder.

    Args:
        output: descriptor for its stdout and stderr; None for those of this process.
        may_daemonize: whether its descendants keep running after it exits with 0.
    """

    def __init__(
        self,
        command: Sequence[str],
        environment: Mapping[str, str],
        output: int | None = None,
        *,
        may_daemonize: bool = False,
    ) -> None:
        self._reaper = subprocess.Popen(
            [*PYTHON, "-m", __name__, os.getcwd(), str(may_daemonize), *command],
            cwd=SOURCE,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )

    @property
    def exit_code(self) -> int | None:
        """The command's exit status as a shell reports it; None while the tree has a process."""
        return self._reaper.poll()

    def processes(self) -> list[Identity]:
        """Return the running processes, parents first."""
        # Until `poll` has seen the reaper exit, its id cannot be reused.
        return descendants(self._reaper.pid) if self.exit_code is None else []

    @contextlib.contextmanager
    def frozen(
        self, root: Identity | None = None, *, spared: Collection[int] = ()
    ) -> Iterator[frozenset[int]]:
        """Stop processes, including those that are forked meanwhile, and provide their ids.

        Args:
            root: one of `processes`, to stop with its descendants; None for the whole tree.
            spared: descendants of `root` that keep running, and so do theirs.
        """

        def chosen() -> list[Identity]:
            if root is None:
                return self.processes()
            below = descendants(root.pid, spared)
            return below if root.is_alive() else []

        try:
            # The root stops before the first scan, which takes longer than a short section.
            stopped = {root} if root and _signal([root], signal.SIGSTOP) else set()
            while fresh := [process for process in chosen() if process not in stopped]:
                stopped.update(fresh)
                if not _signal(fresh, signal.SIGSTOP):
                    break
            yield frozenset(process.pid for process in stopped)
        finally:
            # A parent such as `sudo` or `lock run` suspends itself when its child stops.
            self.signal(signal.SIGCONT)

    def signal(self, number: signal.Signals) -> None:
        """Signal all processes, in an order that keeps a parent from reacting to its child."""
        processes = self.processes()
        _signal(processes[::-1] if number == signal.SIGCONT else processes, number)

    def kill(self) -> None:
        """Kill all processes, and wait for their end."""
        assert self._reaper.stdin is not None
        self._reaper.stdin.close()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._reaper.wait(KILL_TIMEOUT)


def _signal(processes: list[Identity], number: signal.Signals) -> int:
    """Signal processes, and return how many received the signal."""
    reached = 0
    for process in processes:
        with contextlib.suppress(PermissionError):  # it runs as another user, as under sudo
            reached += process.send(number)
    return reached


def _kill_descendants() -> None:
    with _killing:
        while _signal(descendants(os.getpid()), signal.SIGKILL):
            time.sleep(0.01)


def _kill_after_end_of_input() -> None:
    os.read(sys.stdin.fileno(), 1)
    while True:  # a scan can miss a process that forks and exits
        _kill_descendants()
        time.sleep(0.01)


def _reap(folder: str, command: list[str], *, may_daemonize: bool) -> int:
    """Run the command until all its processes have ended. Return its exit status."""
    if LINUX:
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: None)  # the command would inherit SIG_IGN
    try:
        # In its own group, a script's `kill 0` does not reach the reaper.
        child = subprocess.Popen(command, cwd=folder, stdin=subprocess.DEVNULL, process_group=0)
    except OSError as error:
        print(f"{command[0]} cannot be run: {error.strerror}", file=sys.stderr)
        return NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE
    threading.Thread(target=_kill_after_end_of_input, daemon=True).start()
    while (ended := os.wait())[0] != child.pid:
        pass
    code = child.returncode = os.waitstatus_to_exitcode(ended[1])
    if code or not (may_daemonize and LINUX):
        _kill_descendants()
    with contextlib.suppress(ChildProcessError):
        while True:
            os.wait()
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(_reap(sys.argv[1], sys.argv[3:], may_daemonize=sys.argv[2] == "True"))
