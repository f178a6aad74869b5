"""Starting Python with this package, tying children to their parent, and identifying processes."""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raftcoord.shared.system import LINUX

PR_SET_PDEATHSIG = 1
SOURCE = Path(__file__).resolve().parents[2]
"""The folder that contains the package `raftcoord`, and the working directory of child processes.

`python -m` imports from its working directory first. In the user's folder, a file such as
`secrets.py` would replace the module of that name.
"""
_IS_INSTALLED = SOURCE.name in ("site-packages", "dist-packages")
PYTHON = (sys.executable, "-P") if _IS_INSTALLED else (sys.executable,)
"""The interpreter of child processes. A clone is importable only through the working directory.

In an installation, `-P` keeps old backports in site-packages behind the standard library.
"""


@dataclass(frozen=True)
class Identity:
    """A process id with its start time. Together they identify a process uniquely."""

    pid: int
    birth: str

    @classmethod
    def of(cls, pid: int) -> Identity:
        return cls(pid, birth(pid) or "")

    @classmethod
    def from_json(cls, value: Mapping[str, Any] | None) -> Identity | None:
        if value is None or not isinstance(value.get("pid"), int):
            return None
        return cls(value["pid"], str(value.get("birth", "")))

    def as_json(self) -> dict[str, str | int]:
        return {"pid": self.pid, "birth": self.birth}

    def is_alive(self) -> bool:
        return self.birth != "" and birth(self.pid) == self.birth

    def send(self, number: signal.Signals) -> bool:
        """Signal the process if it is still running, and return whether it was."""
        if not self.is_alive():
            return False
        try:
            os.kill(self.pid, number)
        except ProcessLookupError:
            return False
        return True


def birth(pid: int) -> str | None:
    """Return the start time of a process as an opaque string; None if it is gone or a zombie."""
    if LINUX:
        try:
            fields = _stat(pid)
            boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
        except OSError:
            return None
        return None if fields[0] in ("Z", "X") else f"{boot}:{fields[19]}"
    state, _, started = ps("-o", "stat=", "-o", "lstart=", "-p", str(pid)).strip().partition(" ")
    return None if state.startswith("Z") else started.strip() or None


def ps(*options: str) -> str:
    """Return the output of `ps`, which is empty if it selects no process. Raises OSError."""
    return subprocess.run(
        ["ps", *options],
        # Start times are compared between processes, whose language and time zone may differ.
        env=os.environ | {"LC_ALL": "C", "TZ": "UTC0"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        encoding="latin-1",  # a command line may have any bytes
        # If Ctrl-C ended `ps` too, living processes would count as gone.
        start_new_session=True,
        check=False,
    ).stdout


def _stat(pid: int | str) -> list[str]:
    """Return the fields of /proc/PID/stat from the state on. Raises OSError."""
    with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
        # The name in parentheses may contain any character, so count the fields after it (proc(5)).
        return file.read().rpartition(b")")[2].decode().split()


def is_blocked(pid: int) -> bool:
    """Return whether all threads of a process wait for an event. Only Linux can tell in time."""
    try:
        threads = os.listdir(f"/proc/{pid}/task")
        return all(_stat(f"{pid}/task/{thread}")[0] == "S" for thread in threads)
    except OSError:
        return False


def descendants(leader: int, without: Collection[int] = ()) -> list[Identity]:
    """Return the descendants of a process and the orphans in the session it leads, parents first.

    Args:
        without: processes to omit, with their descendants.
    """
    children = defaultdict(list)
    for pid, parent in parents().items():
        if pid in without:
            continue
        with contextlib.suppress(OSError):
            is_orphan = parent == 1 and pid != leader and os.getsid(pid) == leader
            children[leader if is_orphan else parent].append(pid)
    found, pending = [], children.pop(leader, [])
    family = {leader}
    while pending:
        process = Identity.of(pending.pop())
        with contextlib.suppress(OSError):
            # The id may have been reused between the scan and the reading of its start time.
            if not LINUX or int(_stat(process.pid)[1]) in family:
                family.add(process.pid)
                found.append(process)
        pending += children.pop(process.pid, [])
    return found


def parents() -> dict[int, int]:
    """Return the id of each process's parent."""
    if not LINUX:
        table = ps("-A", "-o", "pid=", "-o", "ppid=")
        if not table:
            raise OSError("`ps -A` lists no process")
        return {int(pid): int(parent) for pid, parent in map(str.split, table.splitlines())}
    found = {}
    for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):
        with contextlib.suppress(OSError):
            found[pid] = int(_stat(pid)[1])
    return found


def node_environment() -> dict[str, str]:
    """Return the environment without RAFTCOORD_ variables, which would override the node's file."""
    return {key: value for key, value in os.environ.items() if not key.startswith("RAFTCOORD_")}


def signalled_with_parent(number: int) -> Callable[[], None] | None:
    """Return a `preexec_fn` that signals the child when its parent exits; None except on Linux."""
    if not LINUX:
        return None
    prctl = ctypes.CDLL(None, use_errno=True).prctl
    parent = os.getpid()

    def arrange() -> None:
        prctl(PR_SET_PDEATHSIG, number, 0, 0, 0)
        if os.getppid() != parent:
            os._exit(1)

    return arrange


def describe_end(code: int) -> str:
    """Format a return code, for example "exit 66" or "SIGKILL"."""
    if code >= 0:
        return f"exit {code}"
    try:
        return signal.Signals(-code).name
    except ValueError:
        return f"signal {-code}"
