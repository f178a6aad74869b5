"""Locks as the client library has them: whoever believes to hold one is the only one who does."""

from __future__ import annotations

from chaos.workloads.workload import Workload

NAMES = ("native/1", "native/2")
TTLS = (2.0, 3.0)
WAITS = (0.0, 1.0, 4.0)
LONGEST_HOLD = 5.0
STEP = 0.05
"""Seconds between checks that the lock is still held."""


class Native(Workload):
    """Locks held through the client library, often for longer than one lease.

    The history records the period during which the library reported the lock as held.
    """

    name = "native"

    async def step(self) -> None:
        agent, random = self.agent, self.agent.random
        name, wait = random.choice(NAMES), random.choice(WAITS)
        library_lock = await agent.library_lock(name, ttl=random.choice(TTLS), wait=wait)
        if library_lock is None or library_lock.remaining() <= 0:
            await agent.pause(random.uniform(0, 0.2))
            return
        longest = random.uniform(0, LONGEST_HOLD) if agent.chance(0.3) else random.uniform(0, 0.1)
        held = agent.record_begin("native.hold", name=name, token=library_lock.token, wait=longest)
        since, until = -1.0, agent.seconds() + longest
        # If time does not advance, the workload is stopping and pauses return at once.
        while library_lock.remaining() > 0 and since < agent.seconds() < until:
            since = agent.seconds()
            await agent.pause(min(until - since, library_lock.remaining(), STEP))
        agent.record_end(held, lost=library_lock.remaining() <= 0)
        await library_lock.release()
