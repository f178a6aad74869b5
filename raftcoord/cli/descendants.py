"""The processes that the command of `lock run` has started, except those that called setsid(2).

The command's process group is not enough: `timeout` and shells with job control create their own.
Parent ids are not enough either, because init adopts the children of a script that has ended. The
session is too much, because it also contains the user's shell; and in a session of its own, the
command would lose the terminal. Only Linux lets `lock run` adopt orphans, and only while it lives.

So the command gets an environment variable with a unique name, the *mark*, which its descendants
inherit. A process of the session is a descendant if it has the mark, or if its parent or its group
belongs to a descendant. That misses only an orphan in a group of its own which has also cleared its
environment, unless an earlier search has found it.

After the death of `lock run`, its watchdog runs this module as a program.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from raftcoord import system
from raftcoord.local import processes
from raftcoord.local.processes import Identity

KILL_TIMEOUT = 5.0
"""Seconds to wait for killed processes. One that hangs in the kernel runs no more of its code."""


class Descendants:
    """The descendants of one command, including the command.

    Args:
        mark: the name of the variable that only they have.
        session: the id of the command's session.
        group: the id of the command's process group; None if it is unknown or has ended.
    """

    def __init__(self, mark: str, session: int, group: int | None) -> None:
        self._mark, self._session, self._group = mark, session, group
        self._known: set[Identity] = set()

    def search(self) -> dict[Identity, int]:
        """Return the running descendants with their groups, and remember them."""
        try:
            parents = processes.parents()
            groups = self._groups_in_session(parents)
            found = _with_variable(self._mark, groups)
            found |= {one.pid for one in self._known if one.pid in groups and one.is_alive()}
            found |= {pid for pid, group in groups.items() if group == self._group}
            while more := {
                pid for pid in groups.keys() - found if {parents[pid], groups[pid]} & found
            }:
                found |= more
            identities = [Identity.of(pid) for pid in found]
        except OSError:  # the system has no /proc or no `ps`
            return {}
        # An id may have been reused between the scan and the reading of its start time.
        latest = self._groups_in_session(found)
        running = {one: latest[one.pid] for one in identities if one.birth and one.pid in latest}
        self._known = set(running)
        return running

    def _groups_in_session(self, pids: Collection[int]) -> dict[int, int]:
        groups = {}
        for pid in pids:
            with suppress(OSError):
                if pid > 0 and os.getsid(pid) == self._session:
                    groups[pid] = os.getpgid(pid)
        return groups

    def signal_group(self, number: int) -> None:
        """Signal only the command's process group."""
        if self._group is not None:
            try:
                os.killpg(self._group, number)
            except ProcessLookupError:
                self._group = None  # its id may be reused from now on
            except PermissionError:
                pass

    def signal_others(self, number: signal.Signals) -> None:
        """Signal the descendants outside the command's process group."""
        for process, group in self.search().items():
            if group != self._group:
                _send(process, number)

    def kill(self) -> None:
        """Kill all descendants, and wait for their end."""
        # Until the search, parents must stay alive: they may be the only link to their children.
        self.signal_group(signal.SIGSTOP)
        try:
            running = self.search()
        finally:
            self.signal_group(signal.SIGKILL)
        self._group = None
        deadline = time.monotonic() + KILL_TIMEOUT
        while sum(_send(one, signal.SIGKILL) for one in running) and time.monotonic() < deadline:
            time.sleep(0.01)
            running = self.search()


def _send(process: Identity, number: signal.Signals) -> bool:
    with suppress(PermissionError):  # it runs as another user, as under sudo
        return process.send(number)
    return False


def _with_variable(name: str, pids: Collection[int]) -> set[int]:
    """Return the processes that were started with an environment variable."""
    entry = f"{name}="
    if not system.LINUX:
        table = processes.ps("eww", "-o", "pid=", "-o", "command=", "-p", ",".join(map(str, pids)))
        marked = {line.split()[0] for line in table.split("\n") if entry in line}
        return {pid for pid in pids if str(pid) in marked}
    found = set()
    for pid in pids:
        with suppress(OSError):
            if entry.encode() in Path(f"/proc/{pid}/environ").read_bytes():
                found.add(pid)
    return found


if __name__ == "__main__":
    Descendants(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]) if sys.argv[3] else None).kill()
