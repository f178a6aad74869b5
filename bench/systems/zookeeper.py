"""Three ZooKeeper servers with the configuration that Debian ships, forcing each write to disk."""

from __future__ import annotations

import re
import shutil
import socket
from collections.abc import Sequence
from pathlib import Path

from bench.systems.nodes import HOST, Node, System, View
from cluster.harness.child import Child

JAR = Path("/usr/share/java/zookeeper.jar")
_MODE = re.compile(r"Mode: (\w+)")
_VERSION = re.compile(r"version: ([\w.]+)")


class Zookeeper(System):
    """The server of Debian's package, run three times by its jar."""

    name = "zookeeper"
    ports = 3
    package = "zookeeper"
    library = "kazoo"

    @classmethod
    def installed(cls) -> bool:
        return JAR.exists() and shutil.which("java") is not None

    def version(self) -> str:
        found = _VERSION.search(self._status(self.nodes[0]))
        return f"zookeeper {found[1] if found else 'unknown'}"

    def _prepare(self, ports: Sequence[int]) -> list[Node]:
        groups = [ports[at : at + self.ports] for at in range(0, len(ports), self.ports)]
        peer_list = "".join(
            f"server.{number}={HOST}:{peer}:{election}\n"
            for number, (_, peer, election) in enumerate(groups, 1)
        )
        nodes = []
        for number, (port, *_) in enumerate(groups, 1):
            data = self.folder / f"z{number}"
            data.mkdir()
            (data / "myid").write_text(f"{number}\n", encoding="ascii")
            config = self.folder / f"z{number}.cfg"
            config.write_text(
                f"tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={data}\nclientPort={port}\n"
                f"clientPortAddress={HOST}\nadmin.enableServer=false\nmaxClientCnxns=0\n"
                f"4lw.commands.whitelist=srvr\n{peer_list}",
                encoding="utf-8",
            )
            main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
            command = ["java", "-Xmx1g", "-cp", str(JAR), main, str(config)]
            log = self.folder / f"z{number}.log"
            nodes.append(Node(Child(f"z{number}", command, log, self.folder), port))
        return nodes

    def _status(self, node: Node) -> str:
        try:
            with socket.create_connection((HOST, node.port), timeout=2) as connection:
                connection.sendall(b"srvr")
                output = b""
                while part := connection.recv(4096):
                    output += part
        except OSError:
            return ""
        return output.decode("utf-8", "replace")

    def view(self, node: Node) -> View | None:
        """Return the status. ZooKeeper does not name the leader, so a placeholder is used."""
        mode = _MODE.search(self._status(node))
        if mode is None:
            return None
        return View("the leader" if mode[1] == "leader" else node.child.name, "the leader", 0)
