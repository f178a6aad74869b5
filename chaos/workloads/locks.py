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
        token = granted_token(result)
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
    """An uncontended lock, the most common use."""

    name = "own-lock"

    async def step(self) -> None:
        """Acquire the lock without waiting, and hold it for a moment."""
        agent, name = self.agent, f"lock/{self.agent.name}"
        ttl = agent.random.choice(TTLS)
        token = granted_token(await agent.ask("lock.acquire", name=name, owner=agent.name, ttl=ttl))
        if token is not None:
            await self._hold(name, token)


def granted_token(result: Operation) -> int | None:
    """Return the token granted to this request or to an earlier, unacknowledged one."""
    if result.ok:
        return int(result.answer["token"])
    if result.slug == "already-held":
        return int(result.answer["grant"]["token"])
    return None


CONTENDED_NAMES = ("patient/1", "patient/2")
LONG_LEASE = 8.0
LONG_WAIT = 6.0
CONTENDED_HOLD = 0.4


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
            await self._wait(self.agent.random.choice(CONTENDED_NAMES))

    async def _leave(self, name: str) -> None:
        agent = self.agent
        first, second, third = (f"{name}-{number}" for number in range(1, 4))
        hasty = agent.chance(0.3)
        give_up_after = self._soon() if hasty else None
        held = await agent.ask(
            "lock.acquire", name=name, owner=first, ttl=LONG_LEASE, give_up_after=give_up_after
        )
        await agent.ask(
            "lock.acquire",
            name=name,
            owner=second,
            ttl=LONG_LEASE,
            wait=LONG_WAIT,
            give_up_after=self._soon(),
        )
        if held.ok and agent.chance(0.7):
            token = int(held.answer["token"])
            await agent.ask("lock.release", name=name, owner=first, token=token)
        await agent.pause(agent.random.uniform(0, CONTENDED_HOLD))
        last = await agent.ask("lock.acquire", name=name, owner=third, ttl=LONG_LEASE)
        if last.ok:
            token = int(last.answer["token"])
            await agent.ask("lock.release", name=name, owner=third, token=token)

    async def _wait(self, name: str) -> None:
        agent = self.agent
        result = await agent.ask(
            "lock.acquire", name=name, owner=agent.name, ttl=1.0, wait=LONG_WAIT
        )
        token = granted_token(result)
        if token is not None:
            await agent.pause(agent.random.uniform(0, CONTENDED_HOLD))
            await agent.ask("lock.release", name=name, owner=agent.name, token=token)

    def _soon(self) -> float:
        """Return a timeout in seconds that is sometimes shorter than the response time."""
        return 0.001 + 0.3 * self.agent.random.random() ** 2


PROBE_LEASE = 30.0
PROBE_BACKOFF = 0.005


class Probe(Workload):
    """Continuous writes that measure recovery time; one probe per node, on its own lock."""

    name = "probe"

    async def step(self) -> None:
        agent = self.agent
        lock = f"probe/{agent.name}"
        taken = await agent.ask("lock.acquire", name=lock, owner=agent.name, ttl=PROBE_LEASE)
        token = granted_token(taken)
        if token is not None:
            await agent.ask("lock.release", name=lock, owner=agent.name, token=token)
        elif taken.outcome == "never-sent":
            await agent.pause(PROBE_BACKOFF)
