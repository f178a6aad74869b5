"""An open gateway and its node, without an HTTP server."""

from raftcoord.machine.machine import Machine
from raftcoord.server.gateway.gateway import Gateway
from tests.server import harness
from tests.server.controlled import ControlledNode


def opened(**bounds: int) -> tuple[Gateway, ControlledNode]:
    """Return an open gateway and its node, without an HTTP server."""
    machine = Machine()
    harness.start_at(machine, harness.LEVEL)
    node = ControlledNode(machine)
    gateway = Gateway(machine, **bounds)
    node.on_applied = gateway.on_applied
    gateway.open(node, "n1", 1)
    return gateway, node
