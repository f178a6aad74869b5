"""Workload for sagas, TCC and reliable messages. It needs the simulation's services."""

from __future__ import annotations

from chaos.workloads.transactions import CALLBACK_URL
from chaos.workloads.workload import Workload

SERVICE_URL = f"{CALLBACK_URL}services/"
SERVICES = ("stock", "payment", "shipping", "mail")
TWO_DAYS = 172_800.0
"""A timeout that cannot hide a stalled transaction by aborting it."""


class Sagas(Workload):
    """Transactions that the leader drives, while the client and an operator interfere."""

    name = "sagas"

    async def step(self) -> None:
        agent, random = self.agent, self.agent.random
        ask = random.choice(("in_order", "in_order", "in_order", "at_once", None))
        names = random.sample(SERVICES, random.randint(1, len(SERVICES)))
        local = [name for name in names if ask and agent.chance(0.1)]
        voted = [name for name in names if agent.chance(0.05 if ask else 0.9)]
        may_stall = local or not ask
        begun = await agent.ask(
            "saga.begin",
            participants=names,
            ask=ask,
            decide=None if ask else "auto",
            timeout=random.choice((0.3, 2.0, 5.0) if may_stall else (0.3, 2.0, TWO_DAYS, TWO_DAYS)),
            retention=random.choice((0.5, 0.5, 3.0, None)),
            votes=dict.fromkeys(voted, "commit"),
            callbacks={name: SERVICE_URL + name for name in names if name not in local},
            key=random.choice((None, agent.unique("order"))),
            meta=random.choice((None, {"note": "x" * random.randrange(200)})),
        )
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

    async def _vote(self, number: int, name: str) -> None:
        """Vote regardless of the turn, and sometimes again with another result."""
        agent = self.agent
        vote = "commit" if agent.chance(0.8) else "abort"
        for _ in range(agent.random.randint(1, 2)):
            result = agent.random.choice((None, agent.unique("result")))
            await agent.ask(
                "transaction.vote", id=number, participant=name, vote=vote, result=result
            )
