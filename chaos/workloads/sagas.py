"""Workload for sagas, TCC and reliable messages. It needs the simulation's services."""

from __future__ import annotations

from typing import Any

from chaos.workloads.driver.caller import Caller
from chaos.workloads.transactions import CALLBACK_URL
from chaos.workloads.workload import Workload

SERVICE_URL = f"{CALLBACK_URL}services/"
SERVICES = ("stock", "payment", "shipping", "mail")
TWO_DAYS = 172_800.0
"""A timeout that cannot hide a stalled transaction by aborting it."""
DECLINED = 402
"""Status with which services sometimes refuse a step. It is a vote only if `abort_on` lists it."""


class Sagas(Workload):
    """Transactions that the leader drives, while the client and an operator interfere."""

    name = "sagas"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._begun: list[tuple[int, dict[str, Any]]] = []

    async def step(self) -> None:
        agent, random = self.agent, self.agent.random
        ask = random.choice(("in_order", "in_order", "in_order", "at_once", None))
        names = random.sample(SERVICES, random.randint(1, len(SERVICES)))
        local = [name for name in names if ask and agent.chance(0.1)]
        voted = [name for name in names if agent.chance(0.05 if ask else 0.9)]
        may_stall = local or not ask
        request: dict[str, Any] = {
            "participants": names,
            "ask": ask,
            "decide": None if ask else "auto",
            "timeout": random.choice(
                (0.3, 2.0, 5.0) if may_stall else (0.3, 2.0, TWO_DAYS, TWO_DAYS)
            ),
            "retention": random.choice((0.5, 0.5, 3.0, None)),
            "votes": dict.fromkeys(voted, "commit"),
            "callbacks": {name: SERVICE_URL + name for name in names if name not in local},
            "key": random.choice((None, agent.unique("order"))),
            "meta": random.choice((None, {"note": "x" * random.randrange(200)})),
        }
        if len(local) < len(names) and agent.chance(0.6):
            request |= self._options(ask, has_local=bool(local))
        begun = await agent.ask("saga.begin", **request)
        if not begun.ok:
            return
        number = int(begun.answer["id"])
        for name in names if ask else ():
            if agent.chance(0.9 if name in local else 0.05):
                await self._vote(number, name)
        for kind, share in (("rollback", 0.2), ("retry", 0.2), ("forget", 0.1)):
            if agent.chance(share):
                await agent.ask(f"transaction.{kind}", id=number)
        await agent.ask("transaction.read", id=number, wait=random.choice((None, 0.5)))
        for name in local:
            if agent.chance(0.8):
                await agent.ask("transaction.ack", id=number, participant=name)
        if agent.chance(0.2):
            await agent.ask("transactions.list", state="undoing", limit=1_000)
        self._begun.append((number, request))
        if agent.chance(0.4):
            await self._revisit(*random.choice(self._begun[-5:]))

    def _options(self, ask: str | None, *, has_local: bool) -> dict[str, Any]:
        """Draw options. A local participant may never undo its step, so none waits for it."""
        choose = self.agent.random.choice
        return {
            "retry_interval": choose((None, 0.25)),
            "request_timeout": choose((None, 2.0)),
            "vote_attempts": ask and choose((None, 1, 2)),
            "abort_on": ask and choose((None, [DECLINED])),
            "undo": "in_order" if ask == "in_order" and not has_local else None,
        }

    async def _revisit(self, number: int, request: dict[str, Any]) -> None:
        """Shrink an earlier transaction, repeat its begin, and read it."""
        if self.agent.chance(0.5):
            await self.agent.ask("transaction.forget", id=number)
        if request["key"] is not None:
            await self.agent.ask("saga.begin", **request)
        await self.agent.ask("transaction.read", id=number)

    async def _vote(self, number: int, name: str) -> None:
        """Vote regardless of the turn, and sometimes again with another result."""
        agent = self.agent
        vote = "commit" if agent.chance(0.8) else "abort"
        for _ in range(agent.random.randint(1, 2)):
            result = agent.random.choice((None, agent.unique("result")))
            await agent.ask(
                "transaction.vote", id=number, participant=name, vote=vote, result=result
            )
