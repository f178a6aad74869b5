"""Workload for the runs that wait for signals, and whose undos are called twice."""

from __future__ import annotations

from typing import Any

from chaos.workloads.driver.caller import Caller
from chaos.workloads.runs import GATE, ON_ABORT, ON_COMMIT, STEPS, Run, Runs, is_hook

PAUSES = (0.2, 1.0, 3.0, 3_600.0)
"""Seconds. The last one outlasts the simulation."""


class Waits(Runs):
    """A process like those of `Runs`, whose steps and undos also pause, and that sends signals.

    Half of its runs have a gate, which some workers do not know.
    """

    name = "waits"

    def __init__(self, agent: Caller) -> None:
        super().__init__(agent)
        self._paused: list[tuple[int, str]] = []
        if agent.chance(0.8):
            self._steps = [ON_ABORT, *STEPS, GATE, ON_COMMIT]

    async def step(self) -> None:
        if self._paused and self.agent.chance(0.15):  # as a relay does
            number, name = self._paused.pop()
            await self.agent.ask("transaction.vote", id=number, participant=name, vote="commit")
        else:
            await super().step()

    def _draw_steps(self) -> list[str]:
        return [*super()._draw_steps(), *([GATE] if self.agent.chance(0.5) else ())]

    async def _call_function(self, holder: dict[str, Any], run: Run) -> Run | None:
        agent, view = self.agent, run["transaction"]
        names = [call["participant"] for call in view.get("calls", ())]
        name = view["step"] if view["decision"] is None else next(iter(names), None)
        if name is None or is_hook(name) or view["decision"] == "commit" or agent.chance(0.6):
            return await super()._call_function(holder, run)
        report = {"participant": name, "decision": view["decision"], "error": ""}
        await agent.ask("run.fail", id=view["id"], pause=agent.random.choice(PAUSES), **report)
        if view["decision"] is None:
            self._paused.append((view["id"], name))
        await self._release(holder, run)
        return None
