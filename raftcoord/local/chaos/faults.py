"""The faults. Each is healed before the next begins, so the timeline shows cause and effect."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Collection
from random import Random

from raftcoord.local.chaos.copies import Copy
from raftcoord.local.chaos.leases import read_leases
from raftcoord.local.chaos.observer import POLL_INTERVAL, Observer, until
from raftcoord.local.chaos.overtaking import Overtaker
from raftcoord.local.chaos.schedule import schedule
from raftcoord.local.errors import ClusterError
from raftcoord.local.supervision.handlers import UNTIL_READY, Caller, ControlHandlers
from raftcoord.local.supervision.member import Member
from raftcoord.local.supervision.monitor import Say
from raftcoord.local.supervision.supervisor import Supervisor

SECONDS_PER_FAULT = 6.0
"""Time that a frozen holder leaves to each kind of fault that has not run yet."""
LONG_OUTAGE = 17.0
"""Seconds for which a run's first `lose-majority` lasts, so that the program sees an error.

A default client retries for 10 s after its first failure, and a node may take 5 s to report that.
"""
_SILENT = Caller(lambda line: None, "")


class Nemesis:
    """The source of faults for a cluster and the copies that use it.

    Attributes:
        injected: the number of faults by kind.
        longest_outage: the most seconds from a fault of the nodes to the next leader.
    """

    def __init__(self, supervisor: Supervisor, copies: list[Copy], say: Say) -> None:
        self.injected: Counter[str] = Counter()
        self.longest_outage = 0.0
        self.observer = Observer(supervisor.monitor)
        self.holders = Overtaker(self.observer, copies, say)
        self._supervisor, self._copies, self._say = supervisor, copies, say
        self._nodes = ControlHandlers(supervisor)

    async def run(self, kinds: Collection[str], seed: int, seconds: float) -> None:
        """Inject faults for `seconds`, and heal the last one. Raises ClusterError."""
        end = time.monotonic() + seconds
        started_by = time.monotonic() + min(seconds / 4, SECONDS_PER_FAULT)
        while not await self.observer.ask(read_leases) and time.monotonic() < started_by:  # noqa: ASYNC110
            await asyncio.sleep(POLL_INTERVAL)
        for kind, rng in schedule(kinds, seed):
            # On a slow machine, the run grows rather than omit a kind.
            overtime = 0 if self.injected[kind] else seconds / 2
            if (left := end - time.monotonic()) <= -overtime:
                return
            self.injected[kind] += 1
            duration, calm = rng.uniform(1, 2), rng.uniform(1, 1.5)
            match kind:
                case "freeze-holder":
                    reserved = SECONDS_PER_FAULT * (len(kinds) - len(self.injected))
                    limit = max(left - reserved, left * 0.6, SECONDS_PER_FAULT)
                    await self.holders.freeze_holder(rng, duration, limit)
                case "kill-copy":
                    copy = rng.choice(self._copies)
                    copy.kill()
                    self._say(f"killed {copy.name}")
                case "kill-leader":
                    await self._kill_leader()
                case "freeze-leader":
                    await self._freeze_leader(duration)
                case "lose-majority" if self.injected[kind] == 1:
                    end += LONG_OUTAGE - 2 * duration  # the other faults keep their time
                    await self._lose_majority(rng, LONG_OUTAGE)
                case "lose-majority":
                    await self._lose_majority(rng, 2 * duration)
            await asyncio.sleep(calm)

    async def _kill_leader(self) -> None:
        leader = await self.observer.leader()
        began = time.monotonic()
        await self._nodes.kill(leader, _SILENT)
        self._say(f"killed the leader, node {leader.id}")
        await self._await_leader(began)
        await self._restart([leader])

    async def _freeze_leader(self, duration: float) -> None:
        leader = await self.observer.leader()
        began = time.monotonic()
        await self._nodes.pause(leader, _SILENT)
        self._say(f"froze the leader, node {leader.id}")
        await self._await_leader(began)
        await asyncio.sleep(duration)
        await self._nodes.resume(leader, _SILENT)
        self._say(f"node {leader.id} continues")

    async def _lose_majority(self, rng: Random, duration: float) -> None:
        nodes = rng.sample(self._supervisor.members, 2)
        for node in nodes:
            await self._nodes.kill(node, _SILENT)
        began = time.monotonic()
        self._say(f"killed nodes {nodes[0].id} and {nodes[1].id}; the cluster has no majority")
        await asyncio.sleep(duration)
        await self._restart(nodes)
        await self._await_leader(began)

    async def _await_leader(self, outage_began: float) -> None:
        self._say(f"node {(await self.observer.leader()).id} leads")
        self.longest_outage = max(self.longest_outage, time.monotonic() - outage_began)

    async def _restart(self, nodes: list[Member]) -> None:
        for node in nodes:
            self._supervisor.start(node)
        names = " and ".join(f"node {node.id}" for node in nodes)
        if not await until(lambda: all(node.phase == "ready" for node in nodes), UNTIL_READY):
            raise ClusterError(f"{names} did not restart in {UNTIL_READY:g} s")
        self._say(f"restarted {names}")
