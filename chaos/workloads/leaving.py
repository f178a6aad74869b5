"""Callers that hang up while they wait, and callers that wait for long."""

from __future__ import annotations

from chaos.workloads.driver.caller import Caller
from chaos.workloads.workload import Workload

NAMES = ("patient/1", "patient/2")
LEASE = 8.0
WAIT = 6.0
LONGEST_HOLD = 0.4


class Disconnects(Workload):
    """Clients that disconnect during an acquire, mixed with long waits on contended locks.

    After disconnecting as a holder or waiter, the agent acquires the same lock as another owner.
    """

    name = "leaving"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._steps = 0

    async def step(self) -> None:
        self._steps += 1
        if self.agent.chance(0.4):
            await self._leave(f"{self.agent.name}/{self._steps}")
        else:
            await self._wait(self.agent.random.choice(NAMES))

    async def _leave(self, name: str) -> None:
        agent = self.agent
        first, second, third = (f"{name}-{number}" for number in range(1, 4))
        hasty = agent.chance(0.3)
        give_up_after = self._soon() if hasty else None
        held = await agent.ask(
            "lock.acquire", name=name, owner=first, ttl=LEASE, give_up_after=give_up_after
        )
        await agent.ask(
            "lock.acquire",
            name=name,
            owner=second,
            ttl=LEASE,
            wait=WAIT,
            give_up_after=self._soon(),
        )
        if held.ok and agent.chance(0.7):
            token = int(held.answer["token"])
            await agent.ask("lock.release", name=name, owner=first, token=token)
        await agent.pause(agent.random.uniform(0, LONGEST_HOLD))
        last = await agent.ask("lock.acquire", name=name, owner=third, ttl=LEASE)
        if last.ok:
            token = int(last.answer["token"])
            await agent.ask("lock.release", name=name, owner=third, token=token)

    async def _wait(self, name: str) -> None:
        agent = self.agent
        result = await agent.ask("lock.acquire", name=name, owner=agent.name, ttl=1.0, wait=WAIT)
        grant = result.answer if result.ok else result.answer.get("grant")
        if grant:
            await agent.pause(agent.random.uniform(0, LONGEST_HOLD))
            token = int(grant["token"])
            await agent.ask("lock.release", name=name, owner=agent.name, token=token)

    def _soon(self) -> float:
        """Return a timeout in seconds that is sometimes shorter than the response time."""
        return 0.001 + 0.3 * self.agent.random.random() ** 2
