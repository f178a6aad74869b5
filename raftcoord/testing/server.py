"""The real state machine, gateway and HTTP server, wired to a `LocalNode`."""

import itertools
from operator import attrgetter

from raftcoord.machine.machine import Machine
from raftcoord.server.app import build
from raftcoord.server.context import AppContext
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.http.server import HttpServer
from raftcoord.testing.node import LocalNode


class InMemoryServer:
    """A complete server except for its disk and its peers.

    Args:
        **gateway: options for `Gateway`.

    Attributes:
        port: listening port, set by the code that binds the socket.
        http_server: the HTTP server, after `open`.
    """

    def __init__(self, **gateway: int) -> None:
        self.machine = Machine()
        self.node = LocalNode(self.machine)
        self.gateway = Gateway(self.machine, **gateway)
        self.node.on_applied = self.gateway.on_applied
        self.context = AppContext(self.gateway, self.node.status)
        self.port = 0
        self.http_server: HttpServer

    def open(
        self, *, simple_protocol: bool = True, connections: int = 1_000, fast_path: bool = True
    ) -> HttpServer:
        """Create the HTTP server without binding a port. Requires a running event loop."""
        self.gateway.open(self.node, "n1", 1)
        incidents = itertools.count(1)
        app = build(
            self.context,
            revision=lambda: self.node.applied,
            incident=lambda: f"i{next(incidents)}",
            hosts=["node-1.example"],
            simple_protocol=simple_protocol,
        )
        self.http_server = HttpServer(app, limit=connections, fast_path=fast_path)
        return self.http_server

    # Aliases, for functions that are passed to `MemoryCluster.do`.
    front = property(attrgetter("context"))
    manager = property(attrgetter("http_server"))
