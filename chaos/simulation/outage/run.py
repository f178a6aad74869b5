"""The phases of a run. All but the last take a share of the time under faults.

1. Relays fill their windows, and no worker runs.
2. Runs without a window fill the rest of the transactions' space.
3. Workers start, and every charge fails, so reports ask for more space.
4. Charges succeed, and shipping fails, so results take the state beyond the budget.
5. The faults and the outage end. Every run must finish, although the budget stays as it is.

All the while, another program takes locks. `judges.models.outages` checks the single commands.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from chaos.simulation.clients.agents import SimAgent
from chaos.simulation.cluster.recovery import heal_world, recovery_time
from chaos.simulation.outage.shop import CHARGE, SHIP, Shop
from chaos.workloads.driver.caller import REQUEST_TIMEOUT
from chaos.workloads.runs import OTHER_PREFIX, PREFIX
from raftcoord.commands import OUTAGES, SetBudget
from raftcoord.machine.budget import MEMORY
from raftcoord.machine.transactions.table import LISTED

if TYPE_CHECKING:
    from chaos.simulation.cluster.world import World

BUDGET_BYTES = 120_000
"""Its tenth holds the clients' sessions and locks. The fifth between 105 % and 125 % holds the
results of the runs that the workers already have."""
INTERVAL = 0.04
"""Mean seconds between two requests of a client."""
STARTS_BEGIN, WORKERS_BEGIN, CHARGES_RETURN = 0.1, 0.3, 0.6
"""The shares of the time under faults after which the phases 2 to 4 begin."""
DRAIN_TIMEOUT = 60.0
"""Virtual seconds for all runs, of which one whose holders have died rests for three leases."""


class Outage:
    """The clients and the phases of one run."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._shop = Shop()
        self._producers: list[SimAgent] = []
        self._agents: list[SimAgent] = []
        self._tasks: list[asyncio.Task[None]] = []

    def begin(self) -> None:
        """Set the budget, and schedule the phases. Raises the first violation."""
        world, shop = self._world, self._shop
        world.until(self._has_budget, 2 * recovery_time(world), "the budget is set")
        self._start("other", shop.take_lock)
        self._producers += (self._start(f"relay{number}", shop.relay) for number in (1, 2))
        shop.failing = {CHARGE, SHIP}
        for share, phase in (
            (STARTS_BEGIN, self._begin_starts),
            (WORKERS_BEGIN, self._begin_workers),
            (CHARGES_RETURN, partial(shop.failing.discard, CHARGE)),
        ):
            world.loop.later(world.loop.time() + share * world.profile.seconds, phase)

    def _has_budget(self) -> bool:
        """Return whether the leader has applied the budget, and otherwise send it."""
        leader = self._world.leader()
        machine = None if leader is None else self._world.hosts[leader].machine
        if machine is None or machine.level < OUTAGES:
            return False
        if machine.budget.limit(MEMORY) == BUDGET_BYTES:
            return True
        self._world.submit(SetBudget({MEMORY: BUDGET_BYTES}))
        return False

    def _begin_starts(self) -> None:
        self._producers += (self._start(f"web{number}", self._shop.start) for number in (1, 2))

    def _begin_workers(self) -> None:
        for number, prefix in enumerate((PREFIX, PREFIX, PREFIX, OTHER_PREFIX), 1):
            self._start(f"worker{number}", partial(self._shop.work, prefix=prefix))

    def _start(self, host: str, step: Callable[[SimAgent], Awaitable[None]]) -> SimAgent:
        """Start a client, whose exception ends the run."""

        async def repeat() -> None:
            while not agent.stopping:
                await step(agent)
            agent.close()

        with self._world.loop.host(host):
            agent = self._world.clients.agent(host, pause=INTERVAL)
            task = self._world.loop.create_task(repeat())
            task.add_done_callback(asyncio.Task.result)
        self._agents.append(agent)
        self._tasks.append(task)
        return agent

    def end(self) -> None:
        """Run the last phase, and stop the clients. Raises the first violation."""
        world = self._world
        for agent in self._producers:
            agent.stop()
        self._shop.failing.clear()
        heal_world(world)
        world.until(self._have_runs_finished, DRAIN_TIMEOUT, "all runs finish after the outage")
        for agent in self._agents:
            agent.stop()
        world.until(
            lambda: all(task.done() for task in self._tasks),
            REQUEST_TIMEOUT + recovery_time(world),
            "the shop's clients end",
        )

    def _have_runs_finished(self) -> bool:
        return all(
            member.machine and not any(map(member.machine.transactions.count_of, LISTED))
            for member in self._world.members.values()
        )
