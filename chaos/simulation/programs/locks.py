"""Programs that take locks and lead elections. None of them nests locks."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any

from chaos.simulation.programs.committed import Committed
from chaos.simulation.programs.program import FAILOVER_TTL, TIMER_SLACK, Program
from chaos.simulation.programs.user import User
from raftcoord.client import AsyncClient, AsyncGrant, AsyncTerm, LockLost, LockTimeout, Unavailable
from raftcoord.commands.locks import ELECTION_PREFIX
from raftcoord.errors import OutcomeUnknown

NAMES = ("a", "b", "c")
WAITS = (0.0, 1.0, 5.0, 30.0, None)
LONGEST_HOLD = 14.0
"""Seconds; long enough for a lease to end during a fault."""
LONGEST_CLEANUP = 30.0
"""Seconds; long enough to outlast the wait of `close`, and then a lease."""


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


class _Promised:
    """A grant that `close` has marked as lost, but that only its lease or an operator may end."""

    def __init__(self, grant: AsyncGrant, committed: Committed) -> None:
        self.name = grant.name
        self.tokens = grant.tokens
        self._lease = grant._held.lease
        self._committed = committed

    def remaining(self) -> float:
        is_forced = self.tokens[self.name] in self._committed.forced_at
        return 0.0 if is_forced else self._lease.remaining()


class Closer(Program):
    """A job with a client of its own, which is closed while the job's block is running."""

    kind = "closer"

    def __init__(self, user: User, number: int) -> None:
        super().__init__(user, number)
        # A client that is closed in an outage leaves its session to expire, within `PROMPT`.
        self.ttl = min(self.ttl, FAILOVER_TTL)

    async def step(self) -> None:
        client = self.user.new_client()
        try:
            with suppress(LockLost, LockTimeout, Unavailable, OutcomeUnknown):
                await self._hold(client)
        finally:
            self.scene.holdings.forget(self)
            await client.close()

    async def _hold(self, client: AsyncClient) -> None:
        holdings, meta = self.scene.holdings, {"program": self.name}
        holdings.want(self, self.name)
        async with client.lock(self.name, ttl=self.ttl, wait=5.0, meta=meta) as grant:
            promised = _Promised(grant, self.committed)
            if not promised.remaining():
                return
            with holdings.holding(self, promised):
                self._closing = asyncio.create_task(client.close())
                try:
                    await asyncio.Event().wait()
                finally:
                    await self._clean_up(promised)

    async def _clean_up(self, grant: _Promised) -> None:
        """Work on after the cancellation. Stop at a real loss, which is judged by its time."""
        until = self.now + self.rng.uniform(0.0, LONGEST_CLEANUP)
        while (left := min(until - self.now, grant.remaining())) > 0:  # noqa: ASYNC110
            await asyncio.sleep(max(left, TIMER_SLACK))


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
