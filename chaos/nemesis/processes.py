"""Process faults: killing, pausing, restarting and wiping nodes, killing and pausing clients."""

from __future__ import annotations

import signal
import time
from functools import partial
from typing import ClassVar

from chaos.nemesis.fault import Fault, Span


class _Kill(Fault):
    """SIGKILL, followed by a restart from the data on disk."""

    disables_node = True
    durations = ((0.05, 1.0),)
    events = ("kill", "start")

    def start(self) -> None:
        self.nodes = self.victims()
        self.at = self.context.nodes.kill(*self.nodes)

    def stop(self) -> None:
        self.context.nodes.start(*self.nodes)


class KillLeader(_Kill):
    name = "kill-leader"
    role = target = "leader"
    description = "SIGKILL to the leader, then restart"


class KillFollower(_Kill):
    name = "kill-follower"
    role = target = "follower"
    description = "SIGKILL to a follower, then restart"


class KillAll(_Kill):
    name = "kill-all"
    role = target = "all"
    description = "SIGKILL to all nodes at once, then restart"


class RollingRestart(Fault):
    """Clean restart of each node in turn, waiting for the previous one to be ready."""

    name = "rolling-restart"
    description = "every node stopped cleanly and started, one by one"
    disables_node = exclusive = True
    durations = ((0.0, 0.3),)

    def start(self) -> None:
        """Restart the followers first, as an operator would; the timeout applies per node."""
        leader = self.context.leader()
        others = [node for node in self.context.nodes.ids if node != leader]
        self.random.shuffle(others)
        self.nodes = (*others, leader)
        for node in self.nodes:
            self.context.nodes.stop(node)
            self.context.nodes.start(node)
            self.context.wait(partial(self.context.nodes.ready, node), f"{node} was not ready")

    def stop(self) -> None:
        """Do nothing: all nodes are running again."""


class WipedNode(Fault):
    """Loss of a node's data. The node rejoins as documented: empty, as a learner."""

    name = "wiped-node"
    description = "a node killed and its data removed; it rejoins empty, and votes again"
    disables_node = exclusive = True
    durations = ((0.1, 1.0),)

    def start(self) -> None:
        node = self.choose(leader=0.3)
        self.at = self.context.nodes.kill(node)
        self.context.nodes.wipe(node)

    def stop(self) -> None:
        self.context.rejoin(*self.nodes)


BRIEF: Span = (0.05, 0.4)
"""Shorter than an election timeout (0.5 to 1 s)."""
ELECTION: Span = (1.2, 2.5)
"""Longer than an election timeout, so another node becomes leader."""
LEASES: Span = (5.0, 7.0)
"""Longer than the workloads' lock and session leases."""


class _Pause(Fault):
    disables_node = True
    durations: ClassVar[tuple[Span, ...]] = (ELECTION, BRIEF, LEASES)

    def start(self) -> None:
        self.nodes = self.victims()
        self.context.nodes.send(signal.SIGSTOP, *self.nodes)
        self.at = time.monotonic_ns()

    def stop(self) -> None:
        self.context.nodes.send(signal.SIGCONT, *self.nodes)


class PauseLeader(_Pause):
    """Pause of the leader, which resumes believing that it still leads."""

    name = "pause-leader"
    description = "SIGSTOP to the leader, for less or more than an election timeout, or than leases"


class PauseFollower(_Pause):
    name = "pause-follower"
    target = "follower"
    description = "SIGSTOP to a follower, for the same durations as pause-leader"


class PauseAll(_Pause):
    """Pause of all nodes, which also stops cluster time."""

    name = "pause-all"
    target = "all"
    description = "SIGSTOP to all nodes"
    durations = (BRIEF, ELECTION)


class KillClient(Fault):
    """Crash of a client with requests in flight; a new client replaces it."""

    name = "kill-client"
    description = "SIGKILL to a client with requests in flight; its leases expire"
    durations = ((0.0, 0.2),)
    external = True

    def start(self) -> None:
        self.detail = self.random.choice(list(self.context.clients.working))
        self.context.clients.replace(self.detail)

    def stop(self) -> None:
        """Do nothing: the replacement is already running."""


class PauseClient(Fault):
    """Pause of a client, which may resume believing that it holds expired leases."""

    name = "pause-client"
    description = "SIGSTOP to a client, for less or more than its leases last"
    durations = ((0.5, 2.0), (4.0, 7.0))
    external = True

    def start(self) -> None:
        self._client = self.random.choice(list(self.context.clients.working.values()))
        self._client.signal(signal.SIGSTOP)
        self.detail = self._client.name

    def stop(self) -> None:
        self._client.signal(signal.SIGCONT)
