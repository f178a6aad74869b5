"""Workload for rolling upgrades."""

from __future__ import annotations

from chaos.workloads.workload import Workload


class Upgrades(Workload):
    """Sessions with metadata, which must be rejected until all nodes support that feature."""

    name = "upgrades"

    async def step(self) -> None:
        agent = self.agent
        opened = await agent.ask("session.open", ttl=2.0, meta={"agent": agent.name})
        if opened.ok:
            await agent.ask("session.read", id=int(opened.answer["id"]))
        await agent.pause(agent.random.uniform(0.0, 0.2))
