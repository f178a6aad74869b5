"""Workload for access control."""

from __future__ import annotations

from typing import Any

from chaos.workloads.driver.caller import Caller
from chaos.workloads.workload import Workload
from raftcoord.errors import Unauthenticated

NAMES = ("rights/1", "rights/2", "rights/22")
ROLES = ("r1", "r2")
"""Shared by all agents, so one agent's change affects the others' permissions."""
ADMIN = "root"
TTL = 1.5
WAITS = (None, None, 0.3, 1.5)
LIFETIMES = (None, None, 1.0, 2.0)
"""Seconds for which a credential lasts. Some end during a wait."""


class Rights(Workload):
    """An identity that acquires and reads locks with or without permission.

    It also changes roles, revokes its credential or lets it expire, and tries to lock out the
    admin. These requests use the agent's default credential, the operator's. The cluster must
    require authentication.
    """

    name = "rights"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._credential: str | None = None

    async def step(self) -> None:
        agent, draw = self.agent, self.agent.random.random()
        if self._credential is None:
            await self._introduce()
        elif draw < 0.2:
            await agent.ask("rights.role", name=agent.random.choice(ROLES), rules=self._rules())
        elif draw < 0.3:
            roles = agent.random.sample(ROLES, agent.random.randint(0, 2))
            await agent.ask("rights.identity", name=agent.name, roles=roles)
        elif draw < 0.35:
            await agent.ask("rights.revoke", id=self._credential.partition(".")[0])
            if agent.chance(0.5):
                await self._use(self._credential)
            self._credential = None
        elif draw < 0.38:
            await agent.ask("rights.identity", name=ADMIN, roles=[])
        else:
            await self._use(self._credential)

    def _rules(self) -> list[dict[str, Any]]:
        random = self.agent.random
        prefixes = random.sample(NAMES, random.randint(0, 2))
        verb = "read" if self.agent.chance(0.2) else "write"
        return [{"verb": verb, "kind": "locks", "prefix": prefix} for prefix in prefixes]

    async def _introduce(self) -> None:
        """Get an identity and a credential."""
        agent = self.agent
        for role in ROLES:
            await agent.ask("rights.role", name=role, rules=self._rules())
        await agent.ask("rights.identity", name=agent.name, roles=list(ROLES))
        ttl = agent.random.choice(LIFETIMES)
        given = await agent.ask("rights.credential", name=agent.name, ttl=ttl)
        if given.ok:
            self._credential = str(given.answer["credential"])

    async def _use(self, credential: str) -> None:
        agent, name = self.agent, self.agent.random.choice(NAMES)
        if agent.chance(0.3):
            await agent.ask("rights.read", name=name, credential=credential)
            return
        owner = agent.unique("w")
        wait = agent.random.choice(WAITS)
        taken = await agent.ask(
            "rights.acquire", name=name, owner=owner, ttl=TTL, wait=wait, credential=credential
        )
        if taken.slug == Unauthenticated.slug:
            self._credential = None
        if taken.ok:
            await agent.pause(agent.random.uniform(0, 0.1))
            token = int(taken.answer["token"])
            if agent.chance(0.2):
                await agent.ask("rights.identity", name=agent.name, roles=[])
            if agent.chance(0.15):
                owner = agent.unique("w")  # the release fails, and other agents wait for the lease
            await agent.ask(
                "rights.release", name=name, owner=owner, token=token, credential=credential
            )
