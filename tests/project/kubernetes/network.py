"""Stand-ins for the pod network, the cluster's DNS and the client Service.

They run in private network and mount namespaces, without a route to anything else.
"""

import os
import random
import select
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

HUB = "198.18.0.1"
"""Address of the name server and of the Service, from the range for tests (RFC 2544)."""
DNS_CACHE = 30.0
"""Seconds for which kubeadm's CoreDNS caches responses, negative ones too."""


def run(*command: object, script: str = "") -> None:
    subprocess.run([str(word) for word in command], input=script, text=True, check=True)


def background(target: Callable[..., object], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=target, args=arguments, daemon=True)
    thread.start()
    return thread


def resolver(namespace: str) -> str:
    """Return the resolv.conf of a pod."""
    search = f"{namespace}.svc.cluster.local svc.cluster.local cluster.local"
    return f"nameserver {HUB}\nsearch {search}\noptions ndots:5\n"


def create_hub(folder: Path) -> None:
    """Create the bridge, and resolve names like a client in another Kubernetes namespace."""
    assert os.getpid() == 1, "this must run in its own namespaces; see test_manifests.py"
    bridge = f"link add br0 address 02:00:00:00:00:01 type bridge\naddr add {HUB}/24 dev br0"
    run("ip", "-batch", "-", script=f"{bridge}\nlink set br0 up\nlink set lo up")
    (folder / "resolv.conf").write_text(resolver("shop"))
    run("mount", "--bind", folder / "resolv.conf", "/etc/resolv.conf")


def attach(pid: int, number: int) -> str:
    """Connect the network namespace of a process to the bridge, and return its address."""
    address = f"{HUB.rpartition('.')[0]}.{number}"
    outer = f"link add v{number} type veth peer name eth0 netns {pid}"
    run("ip", "-batch", "-", script=f"{outer}\nlink set v{number} master br0 up")
    inner = f"addr add {address}/24 dev eth0\nlink set eth0 up\nlink set lo up"
    run("nsenter", "-t", pid, "-n", "ip", "-batch", "-", script=inner)
    return address


class DnsCache:
    """The addresses that the name server returns: each is kept for `seconds` after its lookup."""

    def __init__(self, records: Callable[[], dict[str, str]], seconds: float) -> None:
        self._records = records
        self.reset(seconds)

    def reset(self, seconds: float) -> None:
        """Forget all responses, and keep future ones for `seconds`."""
        self._seconds = seconds
        self._cached: dict[str, tuple[float, str | None]] = {}

    def lookup(self, name: str) -> str | None:
        expires, address = self._cached.get(name, (0.0, None))
        if expires < time.monotonic():
            address = self._records().get(name)
            self._cached[name] = time.monotonic() + self._seconds, address
        return address


def serve_dns(cache: DnsCache) -> None:
    """Respond to queries for A records (RFC 1035 §4.1)."""
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((HUB, 53))
    while True:
        query, sender = server.recvfrom(512)
        labels, at = [], 12
        while size := query[at]:
            labels.append(query[at + 1 : at + 1 + size].decode())
            at += 1 + size
        address, record = cache.lookup(".".join(labels)), b""
        if address and query[at + 1 : at + 3] == b"\0\1":
            record = struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address)
        header = struct.pack("!5H", 0x8580 if address else 0x8583, 1, bool(record), 0, 0)
        server.sendto(query[:2] + header + query[12 : at + 5] + record, sender)


def serve_service(port: int, endpoints: Callable[[], list[tuple[str, int]]]) -> None:
    """Forward each connection to a random endpoint, without a second attempt."""
    server = socket.create_server((HUB, port))
    while True:
        background(_forward, server.accept()[0], endpoints())


def _forward(client: socket.socket, endpoints: list[tuple[str, int]]) -> None:
    with (
        client,
        suppress(OSError, IndexError),
        socket.create_connection(random.choice(endpoints), 10) as pod,
    ):
        while True:
            for source in select.select([client, pod], [], [])[0]:
                if not (data := source.recv(1 << 16)):
                    return
                (pod if source is client else client).sendall(data)
