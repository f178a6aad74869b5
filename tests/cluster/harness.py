"""Harness that runs `python3 -m cluster` like a user, with its own folder and ports."""

from __future__ import annotations

import contextlib
import io
import json
import os
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from cluster.environment import ROOT, has_pins, sites
from cluster.harness.waiting import PATIENCE, wait_for
from cluster.main import main
from raftcoord.local.commands.up import PROGRAM
from raftcoord.local.data.layout import free_port
from raftcoord.local.interface import NODE_COMMANDS
from tests.cluster.forking.supervisor import forking_prefix

CALM = "[raft]\nelection_timeout = 2\n"
"""Prevents elections caused by other load on the machine."""
FAKE_PROGRAM = shlex.join([sys.executable, "-I", str(Path(__file__).with_name("fake_node.py"))])
SUPERVISOR_REQUESTS = {"status", "down", *NODE_COMMANDS}
"""Commands that only send a request to the supervisor."""


def run_in_process(*words: str) -> subprocess.CompletedProcess[str]:
    """Run `python3 -m cluster WORDS` without the cost of a new process."""
    output, errors = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(output), contextlib.redirect_stderr(errors):
        code = main(list(words))
    return subprocess.CompletedProcess(words, code, output.getvalue(), errors.getvalue())


def processes_of(folder: Path) -> list[int]:
    """Return the ids of the processes that have the folder, or a path in it, as an argument."""
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            words = (entry / "cmdline").read_bytes().split(b"\0")
            if any(word.startswith(os.fsencode(folder)) for word in words):
                found.append(int(entry.name))
    return found


class Screen:
    """A running `python3 -m WORDS`, with access to its output so far."""

    def __init__(self, *words: str, environment: Mapping[str, str] | None = None) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-m", *words],
            cwd=ROOT,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        self.text = ""
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.text += line

    def shows(self, text: str, seconds: float = PATIENCE) -> None:
        wait_for(lambda: text in self.text or not self._reader.is_alive(), text, seconds)
        assert text in self.text, self.text

    def end(self, seconds: float = PATIENCE) -> int:
        code = self.process.wait(seconds)
        self._reader.join(seconds)
        return code


class LocalCluster:
    """A data folder and the commands on it.

    Args:
        fake: the nodes are `fake_node`.
        forks: `up` and `start` fork real nodes (see `forking`), unless `environment` names a
            program for them.
    """

    def __init__(self, folder: Path, *, fake: bool = True, forks: bool = True) -> None:
        self.folder = folder / "cluster"
        self.port = free_port(3)
        self.screens: list[Screen] = []
        self._fake = fake
        self._forks = forks
        self.environment = dict(os.environ)
        # Buffer output as in a user's shell, so that a missing flush shows.
        self.environment.pop("PYTHONUNBUFFERED", None)
        if fake:
            self.environment[PROGRAM] = FAKE_PROGRAM

    def run(self, *arguments: str, code: int | None = 0) -> subprocess.CompletedProcess[str]:
        """Run a command and check its exit status, unless `code` is None.

        Tests with fake nodes are about the commands, and run each as a process. Tests with real
        nodes send their requests to the supervisor from this process.
        """
        words = (*arguments, "--data", str(self.folder))
        if not self._fake and arguments[0] in SUPERVISOR_REQUESTS:
            done = run_in_process(*words)
        else:
            done = subprocess.run(
                [sys.executable, "-m", "cluster", *words],
                cwd=ROOT,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=2 * PATIENCE,
            )
        assert "Traceback" not in done.stderr, done.stderr
        assert code is None or done.returncode == code, (done.stdout, done.stderr)
        return done

    def refused(self, *arguments: str) -> str:
        """Run a command that must fail, and return its message."""
        error = self.run(*arguments, code=1).stderr
        assert error.startswith("cluster: ")
        assert error.count("\n") == 1, error
        return error

    def start(self, *arguments: str) -> Screen:
        """Start `up` without waiting."""
        return self.start_command("up", *arguments)

    def start_command(self, *arguments: str) -> Screen:
        # `cluster` would replace the packages that `uv sync` has installed by the pinned ones.
        is_pinned = has_pins(sys.path, "runtime") or has_pins(sites(), "runtime")
        module = ("cluster",) if is_pinned else ("raftcoord", "local")
        if self._forks and PROGRAM not in self.environment:
            module = (*forking_prefix(), *module)
        words = (*module, *arguments, "--data", str(self.folder))
        self.screens.append(Screen(*words, environment=self.environment))
        return self.screens[-1]

    def up(self, *arguments: str) -> Screen:
        """Start `up` and wait until the nodes are ready."""
        screen = self.start("--port", str(self.port), *arguments)
        screen.shows("nodes are ready")
        return screen

    def status(self) -> dict[str, Any]:
        return json.loads(run_in_process("status", "--json", "--data", str(self.folder)).stdout)

    def shows_in_status(self, text: str, times: int) -> None:
        """Wait for a healthy status that contains `text` this many times. Slow nodes look
        silent."""

        def shown() -> bool:
            done = self.run("status", code=None)
            return done.returncode == 0 and done.stdout.count(text) == times

        wait_for(shown, f"{times} x {text}")

    def node(self, name: str) -> dict[str, Any]:
        return next(node for node in self.status()["nodes"] if node["node"] == name)

    def starts(self, name: str) -> list[str]:
        """Return the flags of each start of a fake node."""
        lines = (self.folder / "started").read_text().splitlines()
        return [line.partition(" ")[2] for line in lines if line.startswith(f"{name} ")]

    def processes(self) -> list[int]:
        """Return the process ids of the supervisor, and of the nodes that are not forked."""
        return processes_of(self.folder)

    def close(self) -> None:
        """Stop all processes of the cluster."""
        for screen in self.screens:
            if screen.process.poll() is None:
                screen.process.send_signal(signal.SIGTERM)
        for screen in self.screens:
            with contextlib.suppress(subprocess.TimeoutExpired):
                screen.end()
            screen.process.kill()
        if self.folder.exists():
            run_in_process("down", "--data", str(self.folder))
        wait_for(lambda: self.processes() == [], "every process of the cluster to end")


@contextlib.contextmanager
def real_cluster(folder: Path) -> Iterator[LocalCluster]:
    """Yield a ready cluster of three real nodes."""
    made = LocalCluster(folder, fake=False)
    try:
        made.up()
        yield made
    finally:
        made.close()
