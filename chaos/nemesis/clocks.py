"""Clock faults.

A node uses only its monotonic clock for decisions, never the wall clock. The checkers allow 1% of
drift (`chaos.checkers.common.clocks`). A forward jump, as after a suspend, must not make a follower
leader.
"""

from __future__ import annotations

import time

from chaos.nemesis.fault import Fault
from chaos.nemesis.faulty.wrapping import WrappedNodeFault

RATE = (0.004, 0.008)
"""Range of the drift; below the checkers' limit to leave a margin for rounding."""
JUMP = (0.6, 20.0)
"""Range of a jump in seconds; exceeds an election timeout and most workload leases."""
WALL = 7 * 86_400.0
"""Maximum offset of a wall clock in seconds."""


class FastClock(WrappedNodeFault):
    """A monotonic clock that runs fast and keeps the gained offset afterwards."""

    name = "clock-fast"
    description = "the clock of one node runs 0.4 to 0.8 % fast"
    durations = ((0.5, 2.0), (2.0, 15.0))
    sign = 1

    def start(self) -> None:
        self.choose(leader=0.7)
        self.control.drift = drift = self.sign * self.random.uniform(*RATE)
        self.detail = f"{drift * 100:+.2f} %"

    def stop(self) -> None:
        self.control.drift = 0.0


class SlowClock(FastClock):
    """A monotonic clock that runs slow."""

    name = "clock-slow"
    description = "the clock of one node runs 0.4 to 0.8 % slow"
    sign = -1


class ClockJump(WrappedNodeFault):
    """A forward jump of one node's monotonic clock.

    A follower must not start an election. On a leader, cluster time gains at most half a second
    (`raftcoord.consensus.rules.clock`), which the checkers allow for.
    """

    name = "clock-jump"
    description = "the clock of one node jumps ahead by up to 20 s"
    durations = ((0.2, 1.0),)

    def start(self) -> None:
        self.choose(leader=0.5)
        seconds = self.random.uniform(*JUMP)
        self.control.jumped += seconds
        # Taken after the jump, so that all later requests see the new clock.
        self.at = time.monotonic_ns()
        self.detail = f"{seconds:.1f} s"

    def stop(self) -> None:
        """Keep the offset: a monotonic clock has no defined zero."""


class WallClock(WrappedNodeFault):
    """A different wall clock offset of up to a week on each node."""

    name = "wall-clock"
    description = "each node's wall clock is offset by up to a week"
    durations = ((0.5, 2.0), (2.0, 10.0))

    def start(self) -> None:
        self.nodes = self.context.nodes.ids
        offsets = []
        for node in self.nodes:
            seconds = self.random.uniform(-WALL, WALL)
            self.control_of(node).wall_offset = seconds
            offsets.append(f"{seconds / 3600:+.0f} h")
        self.detail = ", ".join(offsets)

    def stop(self) -> None:
        """Reset the wall clocks, which is another jump."""
        for node in self.nodes:
            self.control_of(node).wall_offset = 0.0


CLOCKS: tuple[type[Fault], ...] = (FastClock, SlowClock, ClockJump, WallClock)
