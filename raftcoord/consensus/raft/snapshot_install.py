"""The leader's snapshot on its way into the machine, a slice in every turn of the loop.

The state is made aside. Until all of it is there the node is as it was: it hears its leader, votes,
applies what comes and answers from the former state, and nothing durable says that a snapshot is on
its way. So a node that is killed meanwhile knows nothing of it, and is sent it again. At once, a
state of 100,000 locks stopped the loop for 0.4 s, longer than others wait for a leader.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any, Final

from raftcoord.consensus.raft.core import StateMachine
from raftcoord.consensus.storage.records import SnapshotMarker
from raftcoord.consensus.storage.snapshots import Snapshots

SLICE: Final = 0.005
"""Maximum seconds of installation work per turn."""
STEPS: Final = 32
"""Maximum installation steps per turn. Ends the turn even if the clock stands still."""


class Installation:
    """Incremental loading of a verified, durable snapshot from the leader.

    Loading 100,000 locks in one go blocks the loop for 0.4 s, longer than others wait for a leader.
    So the new state is built on the side, one slice per turn. Meanwhile the node follows its
    leader, votes, applies entries and responds from the old state. Nothing durable records the
    installation: a node that is killed during it receives the snapshot again.

    Raises the errors of `Snapshots.load`.

    Args:
        done: called when the snapshot is installed or has become unnecessary.
    """

    def __init__(
        self,
        marker: SnapshotMarker,
        snapshots: Snapshots,
        machine: StateMachine,
        done: Callable[[], None],
    ) -> None:
        self.marker = marker
        self.done = done
        self.meta, self._chunks = snapshots.load(marker)
        self._steps = machine.prepare(self._chunks)

    def go_on(self, now: Callable[[], float]) -> Any:
        """Run one slice. Return the argument for `StateMachine.become`, or None if unfinished."""
        return next((made for made in slice_of(self._steps, now) if made is not None), None)

    def close(self) -> None:
        """Close the file."""
        self._chunks.close()


def slice_of(steps: Iterator[Any], now: Callable[[], float]) -> Iterator[Any]:
    """Yield the results of as many steps as fit into one turn."""
    until = now() + SLICE
    for step in islice(steps, STEPS):
        yield step
        if now() >= until:
            return
