"""Faults that spare a majority, and that last until it has accepted a write.

The end of a fault reconnects or restarts nodes, which can hide that the cluster was stuck.
"""

from __future__ import annotations

import time

from chaos.nemesis.faulty.wrapping import WrappedNodeFault
from chaos.nemesis.links import Rule

SLOW = (0.4, 0.8)
"""Range of the added sync latency in seconds. A vote then takes longer than an election timeout."""


class _Lasting(WrappedNodeFault):
    disables_node = exclusive = True

    def wait_for_write(self) -> None:
        """Wait until a write that begins from now on succeeds. Raises NotReached."""
        self.at = since = time.monotonic_ns()
        failure = f"during {self.name}, the majority accepted no write"
        self.context.wait(lambda: self.context.clients.write_accepted(since) is not None, failure)


class SlowMajority(_Lasting):
    """The loss of the leader, after which every quorum includes a slow disk."""

    name = "slow-majority"
    description = "the leader is killed while other nodes' syncs take 0.4 to 0.8 s, until a write"

    def start(self) -> None:
        leader = self.context.leader()
        others = [node for node in self.context.nodes.ids if node != leader]
        slow = self.random.sample(others, self.random.randint(1, len(others)))
        self.nodes, seconds = (leader, *slow), self.random.uniform(*SLOW)
        self.detail = f"{seconds * 1000:.0f} ms"
        for node in slow:
            self.control_of(node).sync_delay = seconds
        self.context.nodes.kill(leader)
        self.wait_for_write()

    def stop(self) -> None:
        self.abort()
        self.context.nodes.start(self.node)


class StuckLeader(_Lasting):
    """A leader that hears a quorum, but can neither commit nor hand over."""

    name = "stuck-leader"
    description = "the leader's disk hangs and it is cut from one follower, until a write"
    uses_links = True

    def start(self) -> None:
        assert self.context.links is not None
        leader, follower = self.choose(leader=1), self.follower()
        cuts = [Rule(leader, follower, hold=True), Rule(follower, leader, hold=True)]
        self.context.links.apply_rules(self, cuts)
        self.control.hung = True
        self.wait_for_write()

    def stop(self) -> None:
        assert self.context.links is not None
        self.context.links.heal(self)
        super().stop()
