"""Workload for elections, their values and run-once slots."""

from __future__ import annotations

from chaos.workloads.driver.caller import Caller
from chaos.workloads.locks import granted_token
from chaos.workloads.workload import Workload

NAMES = ("led/1", "led/2")
TTLS = (0.5, 2.0)
WAITS = (None, 0.5, 2.0)
ONCE = "report"
BRIEF = "brief"
"""Name of the slots that expire during a run."""


class Elections(Workload):
    """A candidate that campaigns, proclaims values and resigns or lets its lease or session expire.

    It also reads the leader and competes with all other agents for the next slot.
    """

    name = "elections"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._session: int | None = None
        self._slot = 0
        self._stale: tuple[str, int, int | None] | None = None

    async def step(self) -> None:
        agent = self.agent
        draw = agent.random.random()
        if draw < 0.25:
            await self._claim()
        elif draw < 0.35:
            await agent.ask("election.read", name=agent.random.choice(NAMES))
        elif draw < 0.4 and self._session is None:
            opened = await agent.ask("session.open", ttl=2.0)
            if opened.ok:
                self._session = int(opened.answer["id"])
        elif draw < 0.5 and self._stale is not None:
            name, token, session = self._stale
            await self._proclaim(name, token, session)
        else:
            await self._lead(agent.random.choice(NAMES))

    async def _claim(self) -> None:
        agent = self.agent
        if agent.chance(0.3):
            slot, retention = str(agent.random.randrange(3)), agent.random.choice((0.3, 3.0))
            await agent.ask(
                "once.claim", name=BRIEF, slot=slot, owner=agent.name, retention=retention
            )
        if agent.chance(0.7):
            self._slot += 1
        result = await agent.ask("once.claim", name=ONCE, slot=str(self._slot), owner=agent.name)
        if not result.ok or agent.chance(0.2):
            await agent.ask("once.read", name=ONCE, slot=str(self._slot))

    async def _lead(self, name: str) -> None:
        agent, session = self.agent, self._session if self.agent.chance(0.6) else None
        result = await agent.ask(
            "election.campaign",
            name=name,
            owner=agent.name,
            session=session,
            ttl=agent.random.choice(TTLS) if session is None else None,
            wait=agent.random.choice(WAITS),
            value=agent.unique("v") if agent.chance(0.5) else None,
        )
        if result.slug == "session-gone":
            self._session = None
        token = granted_token(result)
        if token is None:
            return
        for _ in range(agent.random.randint(0, 3)):
            await self._proclaim(name, token, session)
        if agent.chance(0.3):
            await agent.ask("election.read", name=name)
        if agent.chance(0.7):
            await agent.ask(
                "election.resign", name=name, owner=agent.name, token=token, session=session
            )
        self._stale = (name, token, session)

    async def _proclaim(self, name: str, token: int, session: int | None) -> None:
        agent = self.agent
        await agent.ask(
            "election.proclaim",
            name=name,
            owner=agent.name,
            token=token,
            session=session,
            value=agent.unique("v"),
        )
