"""raftcoord and etcd with the same TLS: HTTPS for clients, and mutual TLS between the nodes."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from bench.errors import BenchError
from bench.systems.etcd import PROGRAM, Etcd
from bench.systems.nodes import HOST, Node
from bench.systems.raftcoord import Raftcoord
from cluster.environment import ROOT


def create_certificates(folder: Path, nodes: Sequence[Node]) -> None:
    """Write `ca.pem`, and `NAME.pem` and `NAME.key` for each node. Raises BenchError."""
    command = [sys.executable, "-m", "raftcoord", "certs", "init", str(folder)]
    command += [f"--node={node.child.name}" for node in nodes]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        raise BenchError(f"cannot create certificates: {done.stderr.strip()}")


class TlsRaftcoord(Raftcoord):
    """raftcoord nodes with a `[tls]` table."""

    def _prepare(self, ports: Sequence[int]) -> list[Node]:
        self.ca = str(self.folder / "ca.pem")
        nodes = super()._prepare(ports)
        create_certificates(self.folder, nodes)
        for node in nodes:
            stem = self.folder / node.child.name
            with open(f"{stem}.toml", "a", encoding="utf-8") as config:
                config.write(
                    f'[tls]\ncert_file = "{stem}.pem"\nkey_file = "{stem}.key"\n'
                    f'ca_file = "{self.ca}"\n'
                )
        return nodes


class TlsEtcd(Etcd):
    """etcd nodes with certificates for clients and peers.

    gRPC gets a port of its own if this version of etcd allows that. etcd warns against a shared one
    in production, where gRPC goes through Go's HTTP server.
    """

    scheme = "https"
    ports = 3

    def _prepare(self, ports: Sequence[int]) -> list[Node]:
        self.ca = str(self.folder / "ca.pem")
        nodes = super()._prepare(ports[: -self.size])
        create_certificates(self.folder, nodes)
        usage = subprocess.run([PROGRAM, "--help"], capture_output=True, check=False)
        if b"--listen-client-http-urls" in usage.stdout + usage.stderr:
            for node, port in zip(nodes, ports[-self.size :], strict=True):
                node.load_port, node.port = node.port, port
                flag = f"--listen-client-http-urls=https://{HOST}:{port}"
                node.child.command = [*node.child.command, flag]
        return nodes

    def stop(self) -> None:
        # After SIGTERM, etcd's leader tries for over 5 s to hand over to nodes that are gone.
        for node in self.nodes:
            node.child.kill()
        super().stop()

    def _command(self, name: str, http: int, peer: int, peer_list: str) -> list[str]:
        stem = self.folder / name
        return [
            *super()._command(name, http, peer, peer_list),
            f"--cert-file={stem}.pem",
            f"--key-file={stem}.key",
            f"--peer-cert-file={stem}.pem",
            f"--peer-key-file={stem}.key",
            f"--peer-trusted-ca-file={self.ca}",
            "--peer-client-cert-auth",
        ]
