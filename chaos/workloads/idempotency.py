"""Workload for idempotency keys."""

from __future__ import annotations

from typing import Any

from chaos.history import Operation
from chaos.workloads.driver.caller import Caller
from chaos.workloads.workload import Workload
from raftcoord.commands import bounds

NAMES = ("keyed/1", "keyed/2")
TTL = 20.0
"""Much longer than any lock is held here, so a grant that ends early was wrongly revoked."""
ATTEMPTS = 8
TIMEOUTS = (None, None, 0.05, 0.3)
LINGER = 5.5
"""Seconds after which nodes have released the grants of abandoned attempts."""


class IdempotencyKeys(Workload):
    """Requests retried with one key on any node until they get a response, sometimes once more.

    Some attempts disconnect early. Half of the agents number their keys in a lane. Now and then, an
    agent sends a late duplicate of an earlier request.
    """

    name = "keyed"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._keys = 0
        self._prefix = agent.random.choice((f"{agent.name}-", f"{bounds.LANE_PREFIX}{agent.name}:"))
        self._earlier: Operation | None = None

    async def step(self) -> None:
        draw = self.agent.random.random()
        if draw < 0.25:
            self._earlier = await self._retry("keyed.open", ttl=2.0)
        elif draw < 0.4:
            self._earlier = await self._retry("keyed.begin", participants=["a"], timeout=2.0)
        elif draw < 0.5 and self._earlier is not None:
            await self.agent.ask(self._earlier.kind, **self._earlier.arguments)
        else:
            await self._hold(self.agent.random.choice(NAMES))

    async def _hold(self, name: str) -> None:
        agent = self.agent
        wait = agent.random.choice((None, 1.0, 4.0))
        taken = await self._retry(
            "keyed.acquire", name=name, owner=agent.unique("o"), ttl=TTL, wait=wait
        )
        if taken is None or not taken.ok:
            return
        owner, token = taken.arguments["owner"], int(taken.answer["token"])
        await agent.pause(LINGER if agent.chance(0.1) else agent.random.uniform(0, 0.1))
        await self._retry("keyed.release", name=name, owner=owner, token=token)

    async def _retry(self, kind: str, **arguments: Any) -> Operation | None:
        """Retry until there is a definite response; return None after `ATTEMPTS` attempts."""
        agent = self.agent
        self._keys += 1
        arguments["idempotency_key"] = f"{self._prefix}{self._keys}"
        for _ in range(ATTEMPTS):
            give_up_after = agent.random.choice(TIMEOUTS)
            result = await agent.ask(kind, give_up_after=give_up_after, **arguments)
            if result.ok or (result.status is not None and result.status < 500):
                if result.ok and agent.chance(0.3):
                    await agent.ask(kind, **arguments)
                return result
        return None
