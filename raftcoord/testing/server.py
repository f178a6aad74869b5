"""The real state machine, gateway and HTTP server, wired to a `LocalNode`."""

import itertools
import random
from typing import Any

from raftcoord.client.runtime import clock
from raftcoord.machine.machine import Applied, Machine
from raftcoord.machine.transactions.failures import Failure
from raftcoord.server.app import build
from raftcoord.server.connections.server import HttpServer
from raftcoord.server.context import AppContext
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.saga_callbacks.notifier import DecisionNotifier
from raftcoord.server.saga_callbacks.sender import AddressPolicy, HttpSender
from raftcoord.server.saga_callbacks.urls import LOOPBACK_NETWORKS, LOOPBACK_URLS, AllowList
from raftcoord.server.schemas.cluster import StandIn
from raftcoord.testing.node import LocalNode


class InMemoryServer:
    """A complete server except for its disk and its peers.

    Args:
        gateway_class: `Gateway` or a subclass.
        stands_in_for: the exported cluster name despite which clients accept this cluster.
        **gateway: options for the gateway.

    Attributes:
        port: listening port, set by the code that binds the socket.
        http_server: the HTTP server, after `open`.
        notifier: the sender of callbacks, after `enable_callbacks`.
    """

    _node_class = LocalNode

    def __init__(
        self,
        gateway_class: type[Gateway] = Gateway,
        /,
        *,
        stands_in_for: str = "",
        **gateway: Any,
    ) -> None:
        self.machine = Machine()
        self.node = self._node_class(self.machine)
        self.gateway = gateway_class(self.machine, **gateway)
        self.node.on_applied = self._applied
        stand_in = StandIn(stands_in_for=stands_in_for) if stands_in_for else StandIn()
        self.context = AppContext(self.gateway, self.node.status, AllowList(()), stand_in=stand_in)
        self.notifier: DecisionNotifier | None = None
        self.port = 0
        self.http_server: HttpServer
        self._reported_at: dict[tuple[int, str, Failure | int], float] = {}

    def open(
        self, *, simple_protocol: bool = True, connections: int = 1_000, fast_path: bool = True
    ) -> HttpServer:
        """Create the HTTP server without binding a port. Requires a running event loop."""
        self.gateway.open(self.node, "n1", 1)
        self.node.on_advance = self.gateway.due_runs.skip
        self.gateway.saga_runs.schedule.uncounted_age = self._real_age
        incidents = itertools.count(1)
        app = build(
            self.context,
            revision=lambda: self.node.applied,
            incident=lambda: f"i{next(incidents)}",
            hosts=["node-1.example"],
            simple_protocol=simple_protocol,
            etcd_protocol=True,
        )
        self.http_server = HttpServer(app, limit=connections, read_heads=fast_path)
        return self.http_server

    def enable_callbacks(self, secret: bytes) -> None:
        """Send callbacks to any port of this machine. Call it after `open`."""
        if self.notifier is not None:
            raise RuntimeError("callbacks are already enabled; keep the secret of the first call")
        self.context.callbacks.extend(LOOPBACK_URLS)
        self.notifier = DecisionNotifier(
            self.machine,
            self.node,
            self.gateway,
            HttpSender(AddressPolicy(LOOPBACK_NETWORKS)),
            self.context.callbacks,
            random.random,
            cluster=self.node.cluster,
            secret=secret,
        )
        self.notifier.open()
        self.gateway.other_limits["callbacks.concurrency"] = self.notifier.places

    async def disable_callbacks(self) -> None:
        """Stop sending callbacks, until the next `enable_callbacks`."""
        notifier, self.notifier = self.notifier, None
        if notifier is not None:
            await notifier.close()

    def set_leading(self, *, leads: bool) -> None:
        """Gain or lose leadership."""
        self.node.has_leader = leads
        if self.notifier is not None:
            self.notifier.leader_changed()

    def _real_age(self, number: int, name: str, report: Failure | int) -> int:
        """Return the milliseconds since a failure or pause was first seen, so that it ends."""
        now = clock.now()  # unlike the event loop's clock, this one runs on under freezegun
        return round(1000 * (now - self._reported_at.setdefault((number, name, report), now)))

    def _applied(self, revision: int, applied: Applied) -> None:
        self.gateway.on_applied(revision, applied)
        if self.notifier is not None:
            self.notifier.applied(applied.events)
