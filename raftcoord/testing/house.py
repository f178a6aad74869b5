"""A machine, a node that needs no cluster, and the front door of the product before them."""

import itertools

from raftcoord.machine.machine import Machine
from raftcoord.server.app import build
from raftcoord.server.context import AppContext
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.http.server import HttpServer
from raftcoord.testing.node import LocalNode


class InMemory:
    """All of a server but its disk and its peers.

    Args:
        **gateway: as of `Gateway`.

    `port`: where the door is; `manager`: the door, once it is open.
    """

    def __init__(self, **gateway: int) -> None:
        self.machine = Machine()
        self.node = LocalNode(self.machine)
        self.gateway = Gateway(self.machine, **gateway)
        self.node.on_applied = self.gateway.on_applied
        self.front = AppContext(self.gateway, self.node.status)
        self.port = 0
        self.manager: HttpServer

    def open(
        self, *, simple_protocol: bool = True, connections: int = 1_000, hot: bool = True
    ) -> HttpServer:
        """Open the door; there is no port yet. In a running event loop."""
        self.gateway.open(self.node, "n1", 1)
        incidents = itertools.count(1)
        door = build(
            self.front,
            revision=lambda: self.node.applied,
            incident=lambda: f"i{next(incidents)}",
            hosts=["node-1.example"],
            simple_protocol=simple_protocol,
        )
        self.manager = HttpServer(door, limit=connections, hot=hot)
        return self.manager
