"""The wait of a new cluster's first commands for its feature level.

Every log begins at level 1, and its first command raises that to 2. The leader raises it further a
moment after its election. Commands of that moment would lack all later features: a saga would lose
its trace context. A node that restarts without a snapshot also passes through these levels.

The level cannot rise while a member is absent or older. The wait therefore ends `MAX_WAIT` after
this node has first known a leader, and does not recur until the node restarts.
"""

import asyncio

from raftcoord.commands import BATCHED
from raftcoord.errors import NoLeader
from raftcoord.machine import Machine

MAX_WAIT = 1.0


class FirstLevel:
    """Whether this node still expects the cluster to leave its first two levels.

    Attributes:
        is_expected: commands should `wait`.
    """

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._ended = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        self._awaited = min(BATCHED + 1, machine.levels.highest)
        self.is_expected = machine.level < self._awaited

    async def wait(self, seconds: float) -> float:
        """Wait until the level has risen or is no longer expected to, and return the seconds left.

        Raises:
            NoLeader: the cluster was not ready within `seconds`.
        """
        now = asyncio.get_running_loop().time
        deadline = now() + seconds
        try:
            async with asyncio.timeout_at(deadline):
                await self._ended.wait()
        except TimeoutError:
            text = "no leader was ready in time; nothing was executed"
            raise NoLeader(text, retry_after=1) from None
        return max(deadline - now(), 0.0)

    def leader_known(self) -> None:
        """Start the period in which the leader can raise the level."""
        if self.is_expected and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(MAX_WAIT, self.end)

    def state_changed(self) -> None:
        """End the wait if the level has risen."""
        if self.is_expected and self._machine.level >= self._awaited:
            self.end()

    def end(self) -> None:
        """End the wait, whatever the level."""
        self.is_expected = False
        self._ended.set()
        if self._timer is not None:
            self._timer.cancel()
