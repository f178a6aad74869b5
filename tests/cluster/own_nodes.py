"""Real nodes with configuration files of their own, which a test edits as an operator does."""

from __future__ import annotations

import json
import os
import signal
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from click.testing import CliRunner, Result

from cluster.environment import ROOT
from cluster.harness.connect import PLAINTEXT
from cluster.harness.nodes import RAFTCOORD
from cluster.harness.waiting import PATIENCE, wait_for
from raftcoord.cli import main
from raftcoord.local.data.layout import free_port
from tests.cluster.forking.client import ForkedChild, fork_server

NAMES = ("n1", "n2", "n3")
CONFIG = """\
[node]
id = "{name}"
data = "data-{name}"
[http]
port = {http}
[peers]
port = {peer}
secret_file = "secret"
[raft]
election_timeout = 1
[cluster]
name = "t"
"""
MEMBER = '[cluster.members.{}]\npeer = "{}:{}"\nhttp = "{}:{}"\n'


class NodeProcess(ForkedChild):
    """A started `raftcoord serve` in its own working directory.

    Args:
        build: folder with the `raftcoord` package to run.
        fork_as: fork it (see `forking`) under this name, which is unique in its cluster.
    """

    def __init__(
        self, folder: Path, *arguments: str, build: Path = ROOT, fork_as: str | None = None
    ) -> None:
        log = folder / f"log-{time.monotonic_ns()}"
        environment = {**os.environ, "PYTHONPATH": str(build)}
        command = [*RAFTCOORD, "serve", *arguments]
        server = fork_server(fork_as, build) if fork_as else None
        super().__init__("the node", command, log, folder, environment, server=server)
        self.start()

    def ended(self) -> tuple[int, str]:
        """Wait for the process to exit; return its exit code and output."""
        return self.process.wait(PATIENCE), self.log.read_text()

    def ready(self, port: int) -> None:
        """Wait until the node is ready."""

        def is_ready() -> bool:
            assert self.alive, self.log.read_text()
            try:
                return request(port, "/readyz")[0] == 200
            except OSError:
                return False

        wait_for(is_ready, f"the node that logs to {self.log}")


def request(port: int, path: str, body: Any = None) -> tuple[int, Any]:
    """Send a GET, or a POST if there is a body. Return the status and the decoded response."""
    method = "GET" if body is None else "POST"
    status, content = PLAINTEXT.request(
        method, f"127.0.0.1:{port}", path, body, headers={"Connection": "close"}, timeout=PATIENCE
    )
    return status, json.loads(content)


def download(port: int, path: str) -> bytes:
    """Send a GET that must succeed, and return the response's body."""
    status, content = PLAINTEXT.request("GET", f"127.0.0.1:{port}", path, timeout=PATIENCE)
    assert status == 200, content
    return content


class OwnNodes:
    """Three nodes in a folder.

    Args:
        forks: fork the nodes; see `forking`.

    Attributes:
        ports: peer port and HTTP port of each.
        hosts: the host names in `cluster.members`.
    """

    def __init__(self, folder: Path, *, forks: bool = True) -> None:
        self.folder = folder
        self._forks = forks
        self.running: dict[str, NodeProcess] = {}
        self.ports: dict[str, tuple[int, int]] = {}
        self.hosts = dict.fromkeys(NAMES, "127.0.0.1")
        self.more = ""
        (folder / "secret").write_text("0123456789abcdef0123456789abcdef")
        self.move(*NAMES)

    def move(self, *names: str) -> None:
        """Give nodes new ports in their configuration; `configure` writes the others' files."""
        for name in names:
            self.ports[name] = (free_port(1), free_port(1))

    def configure(self, names: Iterable[str] = NAMES) -> None:
        """Write the configuration files of these nodes, with the present ports of all."""
        members = "".join(
            MEMBER.format(name, self.hosts[name], peer, self.hosts[name], http)
            for name, (peer, http) in self.ports.items()
        )
        for name in names:
            peer, http = self.ports[name]
            text = CONFIG.format(name=name, http=http, peer=peer) + members
            (self.folder / f"{name}.toml").write_text(text + self.more.format(name=name))

    def start(self, *names: str, flags: tuple[str, ...] = (), build: Path = ROOT) -> None:
        for name in names:
            arguments = ("--config", f"{name}.toml", *flags)
            fork_as = name if self._forks else None
            self.running[name] = NodeProcess(self.folder, *arguments, build=build, fork_as=fork_as)

    def stop(self, *names: str, how: signal.Signals = signal.SIGKILL) -> None:
        for name in names:
            serving = self.running.pop(name)
            serving.signal(how)
            serving.ended()

    def ready(self, *names: str) -> None:
        for name in names:
            self.running[name].ready(self.ports[name][1])

    def begin(self, *names: str) -> None:
        """Start a new cluster of only these nodes, and wait until they are ready."""
        self.ports = {name: self.ports[name] for name in names}
        self.configure(names)
        self.start(*names, flags=("--init",))
        self.ready(*names)

    def close(self) -> None:
        self.stop(*self.running)

    def ask(self, name: str, path: str, body: Any = None) -> tuple[int, Any]:
        return request(self.ports[name][1], path, body)

    def status(self, name: str) -> dict[str, Any]:
        found: dict[str, Any] = self.ask(name, "/v1/status")[1]
        return found

    def leader(self) -> str:
        """Return the leader, once the running nodes agree on it."""
        found: set[str | None] = set()

        def agreed() -> bool:
            nonlocal found
            found = {self.status(name)["leader"] for name in self.running}
            return len(found) == 1 and found <= self.running.keys()

        wait_for(agreed, "one leader")
        return str(found.pop())

    def command(self, *words: str, at: Iterable[str] = NAMES) -> Result:
        """Run `raftcoord WORDS` with these nodes."""
        nodes = ",".join(f"127.0.0.1:{self.ports[name][1]}" for name in at)
        return CliRunner().invoke(main, [*words, "--nodes", nodes])

    def shown(self, *at: str) -> dict[str, Any]:
        """Return the output of `raftcoord cluster show` for these nodes."""
        found: dict[str, Any] = json.loads(
            self.command("cluster", "show", "--json", at=at or NAMES).stdout
        )
        return found
