"""A user-defined workload with a bug."""

from __future__ import annotations

from chaos.workloads import Workload


class Broken(Workload):
    """A workload that raises after its first request."""

    name = "broken"

    async def step(self) -> None:
        asked = await self.agent.ask("lock.acquire", name="own", owner=self.agent.name, ttl=1.0)
        if asked.outcome != "never-sent":
            raise ValueError("this load is broken")
