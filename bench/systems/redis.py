"""One Redis server that syncs each write before it responds, its most durable setting."""

from __future__ import annotations

import shutil
import socket
import subprocess
from collections.abc import Sequence

from bench.systems.nodes import HOST, Node, System, View
from cluster.harness.child import Child

PROGRAM = "redis-server"


class Redis(System):
    """A single `redis-server` without replicas."""

    name = "redis"
    size = 1
    ports = 1
    package = PROGRAM
    library = "redis"

    @classmethod
    def installed(cls) -> bool:
        return shutil.which(PROGRAM) is not None

    def version(self) -> str:
        output = subprocess.run(
            [PROGRAM, "--version"], capture_output=True, text=True, timeout=10, check=False
        ).stdout
        return f"redis {output.partition('v=')[2].partition(' ')[0] or 'unknown'} (one node)"

    def _prepare(self, ports: Sequence[int]) -> list[Node]:
        (port,) = ports
        command = [
            PROGRAM,
            *("--bind", HOST),
            *("--port", str(port)),
            *("--dir", str(self.folder)),
            *("--appendonly", "yes"),
            *("--appendfsync", "always"),
            *("--save", ""),
        ]
        return [Node(Child(self.name, command, self.folder / "redis.log", self.folder), port)]

    def view(self, node: Node) -> View | None:
        try:
            with socket.create_connection((HOST, node.port), timeout=2) as connection:
                connection.sendall(b"PING\r\n")
                response = connection.recv(64)
        except OSError:
            return None
        return View(self.name, self.name, 0) if response == b"+PONG\r\n" else None
