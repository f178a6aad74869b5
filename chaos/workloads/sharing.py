"""Workload for shared locks, semaphores and acquiring several locks at once."""

from __future__ import annotations

from typing import Any

from chaos.workloads.locks import granted_token
from chaos.workloads.workload import Workload

SHARED = ("sharing/1", "sharing/2")
SEMAPHORES = {"sharing/three": 3, "sharing/five": 5}
TTLS = (0.3, 1.0, 3.0)
WAITS = (None, 0.3, 1.5)
LONGEST_HOLD = 0.1
SOON = 0.1
"""Maximum seconds before a cancelling waiter disconnects."""


class Sharing(Workload):
    """Shared, exclusive, counted and multi-lock acquires, with reads and releases.

    It also covers expiry with a lock delay, reentrancy, deadlocks, cancelled waits and forced
    releases.
    """

    name = "sharing"

    async def step(self) -> None:
        agent, random = self.agent, self.agent.random
        if agent.chance(0.03):
            await agent.ask("sharing.force", name=random.choice(SHARED))
        if agent.chance(0.6):
            options: dict[str, Any] = {"mode": "exclusive" if agent.chance(0.3) else "shared"}
            if agent.chance(0.3):
                await self._take_all(options)
                return
            name = random.choice(SHARED)
        else:
            name = random.choice(tuple(SEMAPHORES))
            options = {"limit": SEMAPHORES[name], "permits": random.choice((1, 1, 2, 3))}
        if agent.chance(0.05):
            await self._leave(name, options)
        else:
            await self._take(name, options)

    async def _take(self, name: str, options: dict[str, Any]) -> None:
        agent, random = self.agent, self.agent.random
        ttl = random.choice(TTLS)
        token = await self._acquire(name, ttl, {**options, **self._times()})
        if token is None:
            if agent.chance(0.3):
                await agent.ask("sharing.read", name=name)
            return
        if agent.chance(0.15):
            await agent.ask(
                "sharing.acquire", name=name, owner=agent.name, ttl=ttl, reentrant=True, **options
            )
        if name in SHARED and agent.chance(0.2):
            other = SHARED[1 - SHARED.index(name)]
            second = await self._acquire(other, ttl, options)
            if second is not None:
                await self._release(other, second)
        await agent.pause(random.uniform(0, LONGEST_HOLD))
        if agent.chance(0.3):
            await agent.ask("sharing.read", name=name)
        if agent.chance(0.85):
            await self._release(name, token)

    async def _acquire(self, name: str, ttl: float, options: dict[str, Any]) -> int | None:
        """Return the token granted to this request or to an earlier, unacknowledged one."""
        agent = self.agent
        wait = agent.random.choice(WAITS)
        result = await agent.ask(
            "sharing.acquire", name=name, owner=agent.name, ttl=ttl, wait=wait, **options
        )
        return granted_token(result)

    async def _release(self, name: str, token: int) -> None:
        """Release until the reentrancy count reaches zero."""
        agent, held = self.agent, True
        while held:
            freed = await agent.ask("sharing.release", name=name, owner=agent.name, token=token)
            held = "count" in freed.answer

    async def _take_all(self, options: dict[str, Any]) -> None:
        agent, random = self.agent, self.agent.random
        names = list(SHARED)
        random.shuffle(names)
        result = await agent.ask(
            "sharing.acquire-all",
            names=names,
            owner=agent.name,
            ttl=random.choice(TTLS),
            wait=random.choice(WAITS),
            **options,
            **self._times(),
        )
        if result.ok:
            await agent.pause(random.uniform(0, LONGEST_HOLD))
            if agent.chance(0.85):
                tokens = result.answer["tokens"]
                await agent.ask("sharing.release-all", owner=agent.name, tokens=tokens)
        elif result.slug == "already-held":
            token = int(result.answer["grant"]["token"])
            await self._release(str(result.answer["name"]), token)

    async def _leave(self, name: str, options: dict[str, Any]) -> None:
        """Disconnect while waiting, then cancel the wait."""
        agent = self.agent
        await agent.ask(
            "sharing.acquire",
            give_up_after=agent.random.uniform(0, SOON),
            name=name,
            owner=agent.name,
            ttl=0.3,
            wait=3.0,
            **options,
        )
        await agent.ask("sharing.cancel", name=name, owner=agent.name)

    def _times(self) -> dict[str, Any]:
        """Draw optional values for the lock delay and the minimum and maximum hold time."""
        agent = self.agent
        times: dict[str, Any] = {}
        if agent.chance(0.15):
            times["delay"] = 0.2
        if agent.chance(0.1):
            times["hold_at_least"] = 0.1
        if agent.chance(0.1):
            times["max_hold"] = 0.5
        return times
