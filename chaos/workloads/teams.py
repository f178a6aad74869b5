"""Workload for rules that limit transactions to a prefix."""

from __future__ import annotations

from chaos.workloads.driver.caller import Caller
from chaos.workloads.transactions import CALLBACK_URL
from chaos.workloads.workload import Workload

PREFIXES = ("a/", "b/", "d")
"""The last one is also the start of the keys of dtm's transactions."""


class Teams(Workload):
    """An identity that uses transactions within and outside the prefix of its rule.

    The cluster must require authentication. Only simulated clusters may call `CALLBACK_URL`.
    """

    name = "teams"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._credential: str | None = None
        self._prefix = ""
        self._newest = 1

    async def step(self) -> None:
        agent, draw = self.agent, self.agent.random.random()
        if self._credential is None or draw < 0.05:
            await self._join_team()
        elif draw < 0.4:
            await self._begin()
        else:
            # The ids next to its own belong to other teams, have no key, or were never issued.
            number = max(self._newest + agent.random.choice((0, 0, 0, -2, -1, 1, 2)), 1)
            kind = agent.random.choice(("rights.rollback", "rights.transaction"))
            await agent.ask(kind, id=number, credential=self._credential)

    async def _join_team(self) -> None:
        """Get a rule for a random prefix, and a credential if it has none."""
        agent, name = self.agent, self.agent.name
        self._prefix = agent.random.choice(PREFIXES)
        kind = agent.random.choice(("transactions", "*"))
        rule = {"verb": "write", "kind": kind, "prefix": self._prefix}
        await agent.ask("rights.role", name=name, rules=[rule])
        await agent.ask("rights.identity", name=name, roles=[name])
        if (
            self._credential is None
            and (given := await agent.ask("rights.credential", name=name)).ok
        ):
            self._credential = str(given.answer["credential"])

    async def _begin(self) -> None:
        agent = self.agent
        prefix = self._prefix if agent.chance(0.8) else agent.random.choice(PREFIXES)
        key = f"{'dtm/' if agent.chance(0.3) else ''}{prefix}{agent.unique('t')}"
        begun = await agent.ask(
            "rights.transact",
            participants=["a"],
            timeout=agent.random.choice((0.5, 3.0)),
            retention=agent.random.choice((0.2, None)),
            key=key if agent.chance(0.95) else None,
            callbacks={"a": f"{CALLBACK_URL}a"} if agent.chance(0.3) else {},
            credential=self._credential,
        )
        if begun.ok:
            self._newest = int(begun.answer["id"])
