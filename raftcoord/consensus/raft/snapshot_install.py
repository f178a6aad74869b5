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
"""Seconds of a turn."""
STEPS: Final = 32
"""Steps in a turn; where time stands still within one, it ends all the same."""


class Installation:
    """One snapshot, verified and durable, that is to become the machine's state.

    Args:
        done: called when it has, or when there was no more need for it.

    Raises what `Snapshots.load` raises.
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
        """Do a slice. Gives what `StateMachine.become` takes once it is ready, else None."""
        return next((made for made in slice_of(self._steps, now) if made is not None), None)

    def close(self) -> None:
        """Close the file."""
        self._chunks.close()


def slice_of(steps: Iterator[Any], now: Callable[[], float]) -> Iterator[Any]:
    """What the next steps give, as many as are done in one turn."""
    until = now() + SLICE
    for step in islice(steps, STEPS):
        yield step
        if now() >= until:
            return
