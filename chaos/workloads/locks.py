"""Workloads for exclusive locks."""

from __future__ import annotations

from collections import deque

from chaos.history import Operation
from chaos.workloads.driver.caller import Caller
from chaos.workloads.workload import Workload

NAMES = ("lock/1", "lock/2", "lock/3")
TTLS = (0.3, 1.0, 4.0)
WAITS = (None, None, 0.2, 1.5)
LONGEST_HOLD = 0.05


class Locks(Workload):
    """Contended locks with leases: acquire, check, refresh, release.

    Some leases are left to expire, and some requests use stale tokens.
    """

    name = "locks"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._stale: deque[tuple[str, int]] = deque(maxlen=8)

    async def step(self) -> None:
        agent = self.agent
        name = agent.random.choice(NAMES)
        if agent.chance(0.1):
            await agent.ask("lock.read", name=name)
        if self._stale and agent.chance(0.15):
            await self._use_stale_token(*self._stale.popleft())
        result = await agent.ask(
            "lock.acquire",
            name=name,
            owner=agent.name,
            ttl=agent.random.choice(TTLS),
            wait=agent.random.choice(WAITS),
        )
        token = _token(result)
        if token is not None:
            await self._hold(name, token)
        elif result.slug == "lock-held":
            await self._try_stale_token(name)

    async def _hold(self, name: str, token: int) -> None:
        agent = self.agent
        if agent.chance(0.3):
            await agent.ask("lock.check", name=name, token=token)
        await agent.pause(agent.random.uniform(0, LONGEST_HOLD))
        if agent.chance(0.3):
            await agent.ask("lock.refresh", name=name, owner=agent.name, token=token)
        if agent.chance(0.2):
            await agent.ask("lock.read", name=name)
        if agent.chance(0.85):
            await agent.ask("lock.release", name=name, owner=agent.name, token=token)
        if agent.chance(0.4):
            self._stale.append((name, token))

    async def _try_stale_token(self, name: str) -> None:
        """Use a stale token on a held lock, which must have no effect."""
        tokens = [token for lock, token in self._stale if lock == name]
        if tokens and self.agent.chance(0.5):
            await self._use_stale_token(name, tokens[-1])

    async def _use_stale_token(self, name: str, token: int) -> None:
        agent = self.agent
        kind = agent.random.choice(("lock.release", "lock.refresh", "lock.check"))
        if kind == "lock.check":
            await agent.ask(kind, name=name, token=token)
        else:
            await agent.ask(kind, name=name, owner=agent.name, token=token)


class OwnLock(Locks):
    """An uncontended lock, which exercises the fast paths of server and state machine."""

    name = "own-lock"

    async def step(self) -> None:
        """Acquire the lock without waiting, and hold it for a moment."""
        agent, name = self.agent, f"lock/{self.agent.name}"
        ttl = agent.random.choice(TTLS)
        token = _token(await agent.ask("lock.acquire", name=name, owner=agent.name, ttl=ttl))
        if token is not None:
            await self._hold(name, token)


def _token(result: Operation) -> int | None:
    """Return the token granted to this request or to an earlier, unacknowledged one."""
    if result.ok:
        return int(result.answer["token"])
    if result.slug == "already-held":
        return int(result.answer["grant"]["token"])
    return None
