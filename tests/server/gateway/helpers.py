"""An open gateway and its node, without an HTTP server."""

from raftcoord.machine.machine import Machine
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.testing.node import LocalNode
from tests.server import harness


def opened(**bounds: int) -> tuple[Gateway, LocalNode]:
    """Return an open gateway and its node, without an HTTP server."""
    machine = Machine()
    harness.start_at(machine, harness.LEVEL)
    node = LocalNode(machine)
    gateway = Gateway(machine, **bounds)
    node.on_applied = gateway.on_applied
    gateway.open(node, "n1", 1)
    return gateway, node
