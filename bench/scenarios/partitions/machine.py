"""A state machine with one ring, without a node around it."""

from __future__ import annotations

from typing import Final

from bench.errors import BenchError
from bench.scenarios.partitions.cases import SETTINGS
from raftcoord.commands import LEVELS, AnyCommand, Envelope, PutRing, RaiseLevel, Reply, encode
from raftcoord.machine.machine import Machine

RING: Final = "ring"


class RingMachine(Machine):
    """A machine at the highest feature level. Its clock stands still, so no session expires.

    Args:
        ring: a key of `SETTINGS`.
    """

    def __init__(self, ring: str, *, handoff: bool) -> None:
        super().__init__()
        self.execute(RaiseLevel(LEVELS.highest))
        self.execute(PutRing(RING, handoff=handoff, **SETTINGS[ring]))

    def execute(self, command: AnyCommand) -> Reply:
        """Apply a command as an entry of its own. Raises BenchError if it is rejected."""
        envelope = Envelope("bench", 1, 0, 0, "", command, LEVELS.version(command, self.level))
        reply = self.apply(index=self.applied + 1, term=1, time=0, payload=encode(envelope)).reply
        if not isinstance(reply, Reply):
            raise BenchError(f"the state machine rejected {command}: {reply}")
        return reply
