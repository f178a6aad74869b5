"""Three etcd nodes with every default: fsync on, 100 ms heartbeats, 1 s election timeout."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from bench.systems.nodes import HOST, Node, System, View, fetch_json
from bench.systems.processes import Child

PROGRAM = "etcd"


class Etcd(System):
    """Three `etcd` processes from the PATH, used through the JSON gateway (3.4 or newer)."""

    name = "etcd"
    package = "etcd-server"

    @classmethod
    def installed(cls) -> bool:
        return shutil.which(PROGRAM) is not None

    def version(self) -> str:
        output = subprocess.run(
            [PROGRAM, "--version"], capture_output=True, text=True, timeout=10, check=False
        ).stdout
        line = output.partition("\n")[0]
        return f"etcd {line.rpartition(' ')[2] or 'unknown'}"

    def _prepare(self, ports: Sequence[int]) -> list[Node]:
        members = [
            (f"e{number}", http, peer)
            for number, (http, peer) in enumerate(zip(ports[::2], ports[1::2], strict=True), 1)
        ]
        peer_list = ",".join(f"{name}=http://{HOST}:{peer}" for name, _, peer in members)
        return [
            Node(Child(name, self._command(name, http, peer, peer_list), log, self.folder), http)
            for name, http, peer in members
            for log in [Path(self.folder / f"{name}.log")]
        ]

    def _command(self, name: str, http: int, peer: int, peer_list: str) -> list[str]:
        callers, peers = f"http://{HOST}:{http}", f"http://{HOST}:{peer}"
        return [
            PROGRAM,
            f"--name={name}",
            f"--data-dir={self.folder / name}",
            f"--listen-client-urls={callers}",
            f"--advertise-client-urls={callers}",
            f"--listen-peer-urls={peers}",
            f"--initial-advertise-peer-urls={peers}",
            f"--initial-cluster={peer_list}",
            "--initial-cluster-state=new",
            "--initial-cluster-token=bench",
            "--logger=zap",
            "--log-outputs=stderr",
        ]

    def view(self, node: Node) -> View | None:
        status = fetch_json("POST", node.port, "/v3/maintenance/status", b"{}")
        leader = status.get("leader", "0") if isinstance(status, dict) else "0"
        if leader == "0":
            return None
        applied = int(status.get("raftAppliedIndex", 0))
        return View(str(status["header"]["member_id"]), str(leader), applied)
