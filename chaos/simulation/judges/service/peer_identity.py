"""Peer authentication: an authenticated connection really ends at the member it names.

The simulated network knows the true host at each end, regardless of the handshake. A node with
the data of another cluster runs on a host of its own, so it must not get a connection either.
"""

from __future__ import annotations

from typing import Any

from chaos.simulation.judges.base import STRANGERS, Judge
from chaos.simulation.violation import Violation


class PeerIdentity(Judge):
    """Comparison of each peer link's claimed identity with its true remote host."""

    def delivered(self, time: float, source: str, target: str, sent: float, data: bytes) -> None:
        hosts = self.world.hosts
        if source not in hosts and target in hosts:
            self._check(target)

    def tick(self, time: float, world: Any) -> None:
        for member in world.hosts:
            self._check(member)

    def _check(self, member: str) -> None:
        node = self.world.hosts[member].node
        for name, link in ({} if node is None else node._net._links).items():
            if link.founding and not node.raft.identity.founding:
                continue  # a joining node cannot tell which cluster it should have
            if link.is_linked and (caller := link._transport.peer.host.name) != name:
                raise Violation(STRANGERS, f"{member} authenticated {caller} as {name}")
