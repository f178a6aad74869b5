"""Three etcd nodes with every default: fsync on, 100 ms heartbeats, 1 s election timeout."""

from __future__ import annotations

import base64
import secrets
import shutil
import subprocess
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from bench.systems.nodes import HOST, Node, System, View, fetch_json
from cluster.harness.child import Child

PROGRAM = "etcd"


class Etcd(System):
    """Three `etcd` processes from the PATH, of version 3.4 or newer."""

    name = "etcd"
    package = "etcd-server"
    scheme = "http"

    @classmethod
    def installed(cls) -> bool:
        return shutil.which(PROGRAM) is not None

    @classmethod
    def version(cls) -> str:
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
        peer_list = ",".join(f"{name}={self.scheme}://{HOST}:{peer}" for name, _, peer in members)
        return [
            Node(Child(name, self._command(name, http, peer, peer_list), log, self.folder), http)
            for name, http, peer in members
            for log in [Path(self.folder / f"{name}.log")]
        ]

    def _command(self, name: str, http: int, peer: int, peer_list: str) -> list[str]:
        callers, peers = f"{self.scheme}://{HOST}:{http}", f"{self.scheme}://{HOST}:{peer}"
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
        path = "/v3/maintenance/status"
        status = fetch_json(
            "POST", node.port, path, b"{}", ca=self.ca, authorization=self._administrator
        )
        leader = status.get("leader", "0") if isinstance(status, dict) else "0"
        if leader == "0":
            return None
        applied, term = int(status.get("raftAppliedIndex", 0)), int(status.get("raftTerm", 0))
        return View(str(status["header"]["member_id"]), str(leader), applied, term)

    def add_identity(self, name: str) -> str:
        """Create a user, and return its token. etcd checks the password only this once."""
        send = partial(self._administer, self.settle(), "POST")

        def add_user(user: str) -> dict[str, str]:
            login = {"name": user, "password": secrets.token_hex(16)}
            send("/v3/auth/role/add", {"name": user})
            send("/v3/auth/user/add", login)
            send("/v3/auth/user/grant", {"user": user, "role": user})
            return login

        if not self._administrator:
            root = add_user("root")
            send("/v3/auth/enable", {})
            self._administrator = send("/v3/auth/authenticate", root)["token"]
        login = add_user(name)
        every_key = dict.fromkeys(("key", "range_end"), base64.b64encode(b"\0").decode())
        permission = {"permType": "READWRITE", **every_key}
        send("/v3/auth/role/grant", {"name": name, "perm": permission})
        return str(send("/v3/auth/authenticate", login)["token"])
