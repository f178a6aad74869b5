"""The node processes of the cluster under test.

Only unreaped child processes are signalled, so a process id cannot have been reused.
"""

from __future__ import annotations

import contextlib
import shutil
import signal
import subprocess
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from chaos.connect import PLAINTEXT, ConnectOptions
from chaos.nemesis.members import Members
from cluster.data.folder import DataFolder
from cluster.data.layout import NodeLayout
from cluster.environment import ROOT
from cluster.processes import spawn

STOP_TIMEOUT = 10.0


@dataclass
class Launch:
    """A node's command line. Faults may change it for later starts.

    Args:
        program: command that runs the node, without `serve --config …`.
        before: command prefix, such as `["ip", "netns", "exec", "n1"]`.
        environment: additional environment variables.
        flags: `serve` flags, which override the configuration file.
        data: data folder, if different from the configured one.
    """

    program: list[str]
    before: list[str] = field(default_factory=list)
    environment: dict[str, str] = field(default_factory=dict)
    flags: list[str] = field(default_factory=list)
    data: Path | None = None

    def command(self, serve: list[str]) -> list[str]:
        """Return the full command for these `serve` arguments."""
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        env = ["env", *variables] if variables else []
        moved = [] if self.data is None else ["--data", str(self.data)]
        return [*self.before, *env, *self.program, *serve, *moved, *self.flags]


@dataclass(frozen=True)
class _Moved(NodeLayout):
    """A node location with a different data folder."""

    elsewhere: Path = Path()

    @property
    def data(self) -> Path:
        return self.elsewhere


class Nodes(Members):
    """The node processes of a prepared and locked data folder.

    Args:
        program: command that runs a node, without `serve --config …`.
        addresses: client addresses as "host:port", if different from the folder's.
        connect: connection options.

    Attributes:
        launch: each node's command line.
    """

    def __init__(
        self,
        folder: DataFolder,
        program: list[str],
        addresses: Mapping[str, str] | None = None,
        connect: ConnectOptions = PLAINTEXT,
    ) -> None:
        self._folder = folder
        self._places = {place.id: place for place in folder.nodes()}
        own = {node: place.http for node, place in self._places.items()}
        super().__init__(addresses or own, connect)
        self.launch = {node: Launch(list(program)) for node in self._places}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._may_end: set[str] = set()

    @property
    def ports(self) -> dict[str, int]:
        """Each node's client port."""
        return {node: place.port for node, place in self._places.items()}

    def place(self, node: str) -> NodeLayout:
        """Return the node's paths and ports."""
        place, elsewhere = self._places[node], self.launch[node].data
        if elsewhere is None:
            return place
        return _Moved(place.number, place.folder, place.port, place.secure, elsewhere)

    def pid(self, node: str) -> int | None:
        """Return the node's process id, or None if it has been reaped or never started."""
        process = self._processes.get(node)
        return None if process is None else process.pid

    def start(self, *nodes: str) -> None:
        """Start nodes. Raises OSError, or ClusterError if data is missing."""
        for node in nodes:
            place = self.place(node)
            serve = ["serve", "--config", str(place.config), *self._folder.start_flags(place)]
            self._may_end.discard(node)
            self._processes[node] = spawn(self.launch[node].command(serve), ROOT, place.log)

    def kill(self, *nodes: str) -> int:
        """Send SIGKILL to all nodes before reaping any; return that time in monotonic ns."""
        processes = [self._processes.pop(node) for node in nodes if node in self._processes]
        for process in processes:
            process.send_signal(signal.SIGKILL)
        killed = time.monotonic_ns()
        for process in processes:
            process.wait()
        return killed

    def kill_now(self) -> None:
        """Kill all nodes without waiting; safe in a signal handler."""
        for process in self._processes.values():
            if process.returncode is None:
                process.send_signal(signal.SIGKILL)

    def pause(self, *nodes: str) -> None:
        """Send SIGSTOP."""
        for node in nodes:
            self._processes[node].send_signal(signal.SIGSTOP)

    def resume(self, *nodes: str) -> None:
        """Send SIGCONT to those that are still running."""
        for node in nodes:
            if node in self._processes and self._processes[node].poll() is None:
                self._processes[node].send_signal(signal.SIGCONT)

    def expect_exit(self, *nodes: str) -> None:
        """Allow these nodes to exit until their next start."""
        self._may_end.update(nodes)

    def running(self, node: str) -> bool:
        process = self._processes.get(node)
        return process is not None and process.poll() is None

    def ended(self) -> dict[str, int]:
        """Return the exit code of each node that exited unexpectedly."""
        codes = {node: process.poll() for node, process in self._processes.items()}
        return {
            node: code
            for node, code in codes.items()
            if code is not None and node not in self._may_end
        }

    def stop(self, *nodes: str, timeout: float = STOP_TIMEOUT) -> None:
        """Stop these nodes (by default all), killing any left after `timeout` seconds."""
        selected = nodes or tuple(self._processes)
        processes = {
            node: process
            for node, process in self._processes.items()
            if node in selected and process.poll() is None
        }
        for process in processes.values():
            process.send_signal(signal.SIGTERM)
            # A paused process handles SIGTERM only after it resumes.
            process.send_signal(signal.SIGCONT)
        until = time.monotonic() + timeout
        for process in processes.values():
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(max(0.01, until - time.monotonic()))
        self.kill(*selected)

    def wipe(self, node: str) -> None:
        """Delete a stopped node's data, so that it next starts with `serve --join`."""
        aside = self._folder.begin_rejoin(self.place(node))
        if aside is not None:
            shutil.rmtree(aside)

    def note_joined(self, node: str) -> bool:
        """Return whether a wiped node is a voter again; if so, later starts omit --join."""
        status = self.status(node)
        if status is None or not status.ready or status.role not in ("leader", "follower"):
            return False
        self._folder.note_joined(self.place(node))
        return True
