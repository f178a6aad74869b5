"""The processes that the command of `lock run` has started, except those that called setsid(2).

The command's process group is not enough: `timeout` and shells with job control create their own.
Parent ids are not enough either, because init adopts the children of a script that has ended. The
session is too much, because it also contains the user's shell; and in a session of its own, the
command would lose the terminal. Only Linux lets `lock run` adopt orphans, and only while it lives.

So the command gets an environment variable with a unique name, the *mark*, which its descendants
inherit. A process of the session is a descendant if it has the mark, or if its parent or its group
belongs to a descendant. That misses only an orphan in a group of its own which has also cleared its
environment, unless an earlier search has found it.

macOS hides the environment of its own programs, such as /bin/sh and /bin/sleep, even from root
(`sysctl_procargsx` in XNU's kern_sysctl.c). There, `lock run` also searches while the command runs,
and misses such a program only if it leaves the group and loses its parent between two searches.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

from raftcoord.local import processes
from raftcoord.local.processes import Identity
from raftcoord.shared import system

KILL_TIMEOUT = 5.0
"""Seconds to wait for killed processes. One that hangs in the kernel runs no more of its code."""
NOTE_INTERVAL = 0.5
"""Seconds between two searches on macOS, each of which runs `ps` three times."""


class Descendants:
    """The descendants of one command, including the command.

    Args:
        mark: the name of the variable that only they have.
        session: the id of the command's session.

    Attributes:
        group: the id of the command's process group; None if it is unknown or has ended.
        noted: the descendants that the last search has found.
    """

    def __init__(self, mark: str, session: int) -> None:
        self._mark = mark
        self._session = session
        self._note_at = 0.0
        self.group: int | None = None
        self.noted: set[Identity] = set()

    def note(self) -> None:
        """Search if that is due, on a system that may hide the mark."""
        if not system.LINUX and time.monotonic() >= self._note_at:
            self.search()
            self._note_at = time.monotonic() + NOTE_INTERVAL

    def note_command(self, parent: int) -> None:
        """Note the command without its group or mark: it is a child that leads a group."""
        with suppress(OSError):
            children = [pid for pid, found in processes.parents().items() if found == parent]
            groups = self._groups_in_session(children)
            self.noted |= _identities([pid for pid, group in groups.items() if pid == group])

    def search(self) -> dict[Identity, int]:
        """Return the running descendants with their groups, parents first, and remember them."""
        noted = self.noted
        try:
            parents = processes.parents()
            identities = _identities(self._groups_in_session(parents))
            # Ask again: an id may have been reused before the reading of its start time.
            groups = self._groups_in_session([one.pid for one in identities])
            found = _with_variable(self._mark, groups)
            found |= {one.pid for one in noted & identities if one.pid in groups}
            found |= {pid for pid, group in groups.items() if group == self.group}
            while more := {
                pid for pid in groups.keys() - found if {parents[pid], groups[pid]} & found
            }:
                found |= more
        except OSError:  # the system has no /proc or no `ps`
            return {}
        descendants = [one for one in identities if one.pid in found]
        descendants.sort(key=lambda one: _depth(one.pid, parents))
        running = {one: groups[one.pid] for one in descendants}
        # A signal handler may have searched in the meantime, and found newer processes.
        self.noted = (self.noted - noted) | set(running)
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
        if self.group is not None:
            try:
                os.killpg(self.group, number)
            except ProcessLookupError:
                self.group = None  # its id may be reused from now on
            except PermissionError:
                pass

    def signal_others(self, number: signal.Signals) -> None:
        """Signal the descendants outside the command's process group."""
        for process, group in self.search().items():
            if group != self.group:
                _send(process, number)

    def kill(self) -> None:
        """Kill all descendants, and wait for their end."""
        # Until the search, parents must stay alive: they may be the only link to their children.
        self.signal_group(signal.SIGSTOP)
        try:
            was_running = _kill_together(self.search())
        finally:
            self.signal_group(signal.SIGKILL)
        self.group = None
        deadline = time.monotonic() + KILL_TIMEOUT
        while was_running and time.monotonic() < deadline:
            time.sleep(0.01)
            was_running = _kill_together(self.search())


def _depth(pid: int, parents: Mapping[int, int]) -> int:
    """Return the number of a process's ancestors."""
    ancestors = set()
    # An id that was reused while the table was read can form a cycle.
    while (pid := parents.get(pid, 0)) and pid not in ancestors:
        ancestors.add(pid)
    return len(ancestors)


def _kill_together(parents_first: Collection[Identity]) -> bool:
    """Kill the processes before any can react. Return whether any was still running."""
    # A shell starts its next step when the current one dies, and a pipe's reader sees the end of
    # its input. Parents stop first, because a shell with job control also reacts to a stopped step.
    for one in parents_first:
        _send(one, signal.SIGSTOP)
    # A parent's death can orphan a stopped group, which the kernel then continues (POSIX, _exit).
    children_first = reversed(list(parents_first))
    return sum(_send(one, signal.SIGKILL) for one in children_first) > 0


def _send(process: Identity, number: signal.Signals) -> bool:
    with suppress(PermissionError):  # it runs as another user, as under sudo
        return process.send(number)
    return False


def _identities(pids: Collection[int]) -> set[Identity]:
    """Return the processes that are still running. On macOS, one call of `ps` serves for all."""
    if system.LINUX:
        return {one for one in map(Identity.of, pids) if one.birth}
    table = processes.ps("-o", "pid=", "-o", "stat=", "-o", "lstart=", "-p", _listed(pids))
    rows = (line.strip().split(maxsplit=2) for line in table.splitlines())
    return {Identity(int(pid), birth) for pid, state, birth in rows if not state.startswith("Z")}


def _listed(pids: Collection[int]) -> str:
    return ",".join(map(str, pids))


def _with_variable(name: str, pids: Collection[int]) -> set[int]:
    """Return the processes that were started with an environment variable."""
    entry = f"{name}="
    if not system.LINUX:
        table = processes.ps("eww", "-o", "pid=", "-o", "command=", "-p", _listed(pids))
        marked = {line.split()[0] for line in table.split("\n") if entry in line}
        return {pid for pid in pids if str(pid) in marked}
    found = set()
    for pid in pids:
        with suppress(OSError):
            if entry.encode() in Path(f"/proc/{pid}/environ").read_bytes():
                found.add(pid)
    return found
