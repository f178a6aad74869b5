"""A system under measurement: its processes on this machine, their data on one disk."""

from __future__ import annotations

import contextlib
import json
import sys
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from bench.errors import BenchError
from cluster.environment import ROOT
from cluster.harness.child import Child, stop_all
from cluster.harness.connect import ConnectOptions
from cluster.harness.waiting import wait_for
from raftcoord.local.data.layout import free_port

HOST = "127.0.0.1"
_STOP = 5.0
"""Seconds that the nodes have to exit before they are killed."""
_SETUP = 30.0
"""Seconds that a request for setting up access control may take."""
_CLOSE = 100
"""Log entries that a node may be behind another and still count as caught up."""


@dataclass(frozen=True)
class View:
    """A node's status. `me` and `leader` are ids in the system's own format."""

    me: str
    leader: str
    applied: int
    term: int = 0


@dataclass
class Node:
    """A process and its client port. `load_port` replaces that for the load generator, unless 0."""

    child: Child
    port: int
    load_port: int = 0


def fetch_json(
    method: str,
    port: int,
    path: str,
    body: bytes | None = None,
    *,
    ca: str = "",
    authorization: str = "",
    timeout: float = 2.0,
) -> Any:
    """Return the JSON body of a successful response, or None after any failure.

    Args:
        ca: file of the CA that signed the node's certificate; "" for HTTP without TLS.
        authorization: value of the Authorization header; "" for none.
        timeout: seconds to wait for the node.
    """
    headers = {"Authorization": authorization} if authorization else {}
    return ConnectOptions(bool(ca), ca).fetch_json(
        method, f"{HOST}:{port}", path, body, headers=headers, timeout=timeout
    )


class System(ABC):
    """A cluster of one kind.

    Attributes:
        name: also its key in `bench.load.dialects` and `bench.load.clients`.
        size: number of nodes.
        ports: ports per node. Clients use the first.
        package: the Debian package that provides it.
        library: its Python client, if one is needed.
    """

    name: str
    size = 3
    ports = 2
    package = ""
    library = ""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.source = ROOT
        """Folder from which the load generator imports `bench` and our Python client."""
        self.nodes: list[Node] = []
        self.ca = ""
        """File of the CA that signed the nodes' certificates; "" without TLS."""
        self._administrator = ""
        """Authorization header of the administrator; "" until access control is enabled."""
        self.idle = 0.0
        """Share of one core that the nodes use without load."""
        self.held = 0
        """Number of locks that scenarios have left held."""
        self.lock_size = 0.0
        """Bytes per held lock, on the node that grew most."""

    @classmethod
    @abstractmethod
    def installed(cls) -> bool:
        """Return whether the system is installed."""

    @classmethod
    def missing(cls) -> str | None:
        """Return installation advice, or None if nothing is missing."""
        if not cls.installed():
            return f"{cls.name} is not installed, so it is left out: apt-get install {cls.package}"
        if cls.library and find_spec(cls.library) is None:
            install = f"{sys.executable} -m pip install {cls.library}"
            return f"{cls.name} is left out because its Python client is missing: {install}"
        return None

    @abstractmethod
    def version(self) -> str:
        """Return the name and version for the report."""

    @abstractmethod
    def _prepare(self, ports: Sequence[int]) -> list[Node]:
        """Write the nodes' configurations. `ports` lists the ports of all nodes in order."""

    def _after_first_start(self) -> None:  # noqa: B027 (most systems have nothing to do)
        """Remove options that only the first start may use."""

    @abstractmethod
    def view(self, node: Node) -> View | None:
        """Return a node's status, or None if it does not respond or knows no leader."""

    def add_identity(self, name: str) -> str:
        """Create an identity that may use locks, and return its Authorization header.

        The first call enables access control. Raises BenchError.
        """
        raise BenchError(f"the benchmark cannot enable access control in {self.name}")

    def _administer(self, leader: Node, method: str, path: str, body: object) -> Any:
        """Send a request as the administrator, and return its response. Raises BenchError."""
        response = fetch_json(
            method,
            leader.port,
            path,
            json.dumps(body).encode(),
            ca=self.ca,
            authorization=self._administrator,
            timeout=_SETUP,
        )
        if response is None:
            raise BenchError(
                f"{self.name}: {method} {path} failed; the log ends with:\n"
                + leader.child.log_tail()
            )
        return response

    def start(self) -> None:
        """Start all nodes and wait until they are settled. Raises OSError or ClusterError."""
        self.folder.mkdir(parents=True)
        count = self.ports * self.size
        first = free_port(count)
        self.nodes = self._prepare(range(first, first + count))
        for node in self.nodes:
            node.child.start()
        self.settle()
        self._after_first_start()

    def stop(self) -> None:
        """Stop all nodes; never raises for one that is already gone."""
        stop_all((node.child for node in self.nodes), _STOP)

    def settle(self) -> Node:
        """Wait until all nodes follow one leader and have caught up, and return the leader.

        Raises:
            BenchError: a node exited.
            TimedOut: the nodes did not settle.
        """
        leaders = wait_for(self._leaders, f"{self.name}: {self.size} nodes that follow one leader")
        return leaders[0]

    def _leaders(self) -> list[Node]:
        for child in (node.child for node in self.nodes):
            if not child.alive:
                raise BenchError(f"{child.name} exited; its log ends with:\n{child.log_tail()}")
        views = [self.view(node) for node in self.nodes]
        known = [view for view in views if view is not None]
        if len(known) < len(views) or len({view.leader for view in known}) != 1:
            return []
        applied = [view.applied for view in known]
        if max(applied) - min(applied) > _CLOSE:
            return []
        pairs = zip(self.nodes, known, strict=True)
        return [node for node, view in pairs if view.me == view.leader]

    def roles(self) -> tuple[Node, list[Node]]:
        """Wait for the cluster to settle, and return the leader and the followers."""
        leader = self.settle()
        return leader, [node for node in self.nodes if node is not leader]

    def term(self) -> int:
        """Return the highest Raft term of the nodes that respond. Raises TimedOut if none does."""

        def terms() -> list[int]:
            return [view.term for node in self.nodes if (view := self.view(node))]

        return max(wait_for(terms, f"{self.name}: a node that knows a leader"))

    def cpu_seconds(self) -> float:
        """Return the processor time of all nodes so far."""
        return sum(node.child.cpu_seconds() for node in self.nodes)


@contextlib.contextmanager
def running(systems: Sequence[System]) -> Any:
    """Start the systems in order, and stop all of them on exit."""
    try:
        for system in systems:
            system.start()
        yield
    finally:
        for system in systems:
            system.stop()
