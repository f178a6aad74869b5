"""The in-memory node and server, with the controls that only this project's tests need."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from raftcoord.consensus.raft.pending import Done
from raftcoord.consensus.status import NodeStatus, PeerStatus
from raftcoord.machine import Machine
from raftcoord.testing.node import LocalNode
from raftcoord.testing.server import InMemoryServer


class ControlledNode(LocalNode):
    """A node that records its work, can hold proposals back, and lists an imaginary peer.

    Attributes:
        proposed: number of proposals.
        entries: payloads of the applied entries.
        barriers: number of read barriers.
        held: the proposals since `hold`; None if they are applied at once.
    """

    def __init__(self, machine: Machine) -> None:
        self._before_turn: list[Callable[[], None]] = []
        super().__init__(machine)
        self.proposed = 0
        self.entries: list[bytes] = []
        self.barriers = 0
        self.held: list[Callable[[], None]] | None = None

    @property
    def before_turn(self) -> Callable[[], None]:
        """Callback for the start of each turn. Assignments add up, so gateways can share a node."""
        return self._begin_turn

    @before_turn.setter
    def before_turn(self, callback: Callable[[], None]) -> None:
        self._before_turn.append(callback)

    def _begin_turn(self) -> None:
        for callback in self._before_turn:
            callback()

    def propose(self, payload: bytes, done: Done, **options: Any) -> None:
        self.proposed += 1
        if self.held is None:
            super().propose(payload, done, **options)
        else:
            self.held.append(partial(self._process, payload, done))

    def append(self, payload: bytes, done: Done = lambda outcome: None) -> None:
        self.entries.append(payload)
        super().append(payload, done)

    def hold(self) -> None:
        """Queue new proposals instead of applying them."""
        self.held = []

    def resume(self) -> None:
        """Process the proposals queued since `hold`, and stop queueing."""
        held, self.held = self.held or [], None
        for process in held:
            process()

    def read_barrier(self, done: Callable[[int | None], None]) -> None:
        self.barriers += 1
        super().read_barrier(done)

    def status(self) -> NodeStatus:
        known = self.machine.levels.highest
        peer = PeerStatus(
            True, True, "127.0.0.1:18081", "127.0.0.1:8081", self.applied, 0, level=known
        )
        return replace(
            super().status(),
            leader_http="127.0.0.1:8080" if self.has_leader else None,
            peers={"n2": peer},
            own=PeerStatus(True, True, "127.0.0.1:18080", "127.0.0.1:8080", lag=0, level=known),
        )


class ControlledServer(InMemoryServer):
    """An in-memory server with a `ControlledNode`."""

    _node_class = ControlledNode
    node: ControlledNode
