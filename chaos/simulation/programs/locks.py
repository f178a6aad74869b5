"""Programs that take locks and lead elections. None of them nests locks."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

from chaos.simulation.programs.program import FAILOVER_TTL, Program
from chaos.simulation.programs.user import User
from raftcoord.client import AsyncTerm
from raftcoord.commands.locks import ELECTION_PREFIX

NAMES = ("a", "b", "c")
WAITS = (0.0, 1.0, 5.0, 30.0, None)
LONGEST_HOLD = 14.0
"""Seconds; long enough for a lease to end during a fault."""


class OneLock(Program):
    """A worker that takes one lock at a time."""

    kind = "lock"

    def choose(self) -> tuple[tuple[str, ...], dict[str, Any]]:
        """Return the names and further options of the next lock."""
        return (self.rng.choice(NAMES),), {}

    async def step(self) -> None:
        holdings = self.scene.holdings
        (names, options), wait = self.choose(), self.rng.choice(WAITS)
        options |= {"ttl": self.ttl, "wait": wait, "meta": {"program": self.name}}
        if self.rng.random() < 0.1:  # it never expires, but the client must ask for the grant's age
            options["max_hold"] = 3_600
        options["wait_for_release"] = self.rng.random() < 0.6
        async with self.calls(partial(holdings.forget, self)):
            self.begin("acquire", wait)
            holdings.want(self, *names)
            async with self.client.lock(*names, **options) as grant:
                self.end()
                try:
                    with holdings.holding(self, grant):
                        await self.work(LONGEST_HOLD)
                finally:
                    self.begin("release" if options["wait_for_release"] else "send release")


class SeveralLocks(OneLock):
    """A worker that takes one or two locks at once, in any order."""

    kind = "locks"

    def choose(self) -> tuple[tuple[str, ...], dict[str, Any]]:
        return tuple(self.rng.sample(NAMES, self.rng.choice((1, 2, 2)))), {}


class Semaphore(OneLock):
    """A worker that takes some permits of a semaphore."""

    kind = "semaphore"

    def choose(self) -> tuple[tuple[str, ...], dict[str, Any]]:
        return ("pool",), {"limit": 3, "permits": self.rng.randint(1, 2)}


class Keeper(Program):
    """A worker that keeps a lock of its own. Each keeper of a client has another session."""

    kind = "keeper"

    def __init__(self, user: User, number: int) -> None:
        super().__init__(user, number)
        self.ttl = FAILOVER_TTL + number

    async def step(self) -> None:
        holdings, meta = self.scene.holdings, {"program": self.name}
        async with self.calls(partial(holdings.forget, self)):
            self.begin("acquire", None)
            holdings.want(self, self.name)
            async with self.client.lock(self.name, ttl=self.ttl, wait=None, meta=meta) as grant:
                self.end()
                try:
                    with holdings.holding(self, grant):
                        await asyncio.Event().wait()
                finally:
                    self.begin("release")


class Candidate(Program):
    """A service that works only while it leads."""

    kind = "election"

    async def step(self) -> None:
        holdings, meta = self.scene.holdings, {"program": self.name}
        async with self.calls(partial(holdings.forget, self)):
            self.begin("run")
            holdings.want(self, ELECTION_PREFIX + "leader")
            await self.client.election("leader").run(self._lead, ttl=self.ttl, meta=meta)

    async def _lead(self, term: AsyncTerm) -> None:
        holdings = self.scene.holdings
        try:
            with holdings.holding(self, term):
                await term.proclaim(self.name)
                await self.work(LONGEST_HOLD)
        finally:
            holdings.want(self, ELECTION_PREFIX + "leader")
