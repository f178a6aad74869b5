"""Transactions whose participants are told what was decided."""

from __future__ import annotations

from chaos.workloads.workload import Workload

URL = "http://receiver.example/"


class Callbacks(Workload):
    """Transactions with callbacks, sometimes with a manual retry of their delivery.

    Only simulated clusters may call `CALLBACK_URL`.
    """

    name = "told"

    async def step(self) -> None:
        agent = self.agent
        names = ["a", "b"][: agent.random.randint(1, 2)]
        vote = agent.random.choice(("commit", "commit", "abort"))
        begun = await agent.ask(
            "transaction.begin",
            participants=names,
            timeout=agent.random.choice((1.0, 5.0)),
            decide="auto",
            votes=dict.fromkeys(names, vote) if agent.chance(0.7) else {},
            callbacks={name: f"{URL}{name}" for name in names},
        )
        if not begun.ok:
            return
        number = int(begun.answer["id"])
        if begun.answer["decision"] is None and agent.chance(0.7):
            for name in names:
                await agent.ask("transaction.vote", id=number, participant=name, vote="commit")
        if agent.chance(0.3):
            await agent.ask("transaction.retry", id=number)
        await agent.ask("transaction.read", id=number)
