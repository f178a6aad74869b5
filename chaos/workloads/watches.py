"""Workload for watches that disconnect and resume on another node."""

from __future__ import annotations

from chaos.workloads.driver.caller import Caller
from chaos.workloads.workload import Workload

PREFIXES = ("", "locks/", "locks/seen/1", "sessions/")
NAMES = ("seen/1", "seen/2")


class Watching(Workload):
    """A watch on one prefix, alternating with lock operations that other agents watch.

    Only for the simulation, in which a watch returns its events after a short time.
    """

    name = "watching"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._prefix = agent.random.choice(PREFIXES)
        self._seen: int | None = None

    async def step(self) -> None:
        agent = self.agent
        if agent.chance(0.5):
            await self._cause_events()
            return
        response = await agent.ask("watch.listen", prefix=self._prefix, since=self._seen)
        if response.ok:
            self._seen = response.answer.get("seen", self._seen)
        elif response.slug == "revision-forgotten":
            self._seen = None

    async def _cause_events(self) -> None:
        agent = self.agent
        name, owner = agent.random.choice(NAMES), agent.name
        wait = agent.random.choice((None, 1.0))
        got = await agent.ask("lock.acquire", name=name, owner=owner, ttl=2.0, wait=wait)
        if got.ok and agent.chance(0.8):
            token = got.answer["token"]
            await agent.ask("lock.release", name=name, owner=owner, token=token)
