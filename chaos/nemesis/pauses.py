"""Processes that stand still: SIGSTOP, then SIGCONT."""

from __future__ import annotations

import time
from typing import ClassVar

from chaos.nemesis.fault import Fault, Span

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
        self.context.nodes.pause(*self.nodes)
        self.at = time.monotonic_ns()

    def stop(self) -> None:
        self.context.nodes.resume(*self.nodes)

    def victims(self) -> tuple[str, ...]:
        """Return the nodes to pause."""
        raise AssertionError


class PauseLeader(_Pause):
    """Pause of the leader, which resumes believing that it still leads."""

    name = "pause-leader"
    description = "SIGSTOP to the leader, for less or more than an election timeout, or than leases"

    def victims(self) -> tuple[str, ...]:
        return (self.leader(),)


class PauseFollower(_Pause):
    name = "pause-follower"
    description = "SIGSTOP to a follower, for the same durations as pause-leader"

    def victims(self) -> tuple[str, ...]:
        return (self.follower(),)


class PauseAll(_Pause):
    """Pause of all nodes, which also stops cluster time."""

    name = "pause-all"
    description = "SIGSTOP to all nodes"
    durations = (BRIEF, ELECTION)

    def victims(self) -> tuple[str, ...]:
        """Return all nodes, once there is a leader."""
        self.leader()
        return self.context.nodes.ids
