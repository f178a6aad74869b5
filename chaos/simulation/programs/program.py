"""The base class of the programs, and the judge of their calls."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from math import inf
from random import Random
from typing import TYPE_CHECKING, ClassVar

from chaos.checkers.client_calls import OUTAGE, Call, FailureStreaks
from chaos.simulation.judges.base import CLIENT_CALLS, CLIENT_LEASES
from chaos.simulation.violation import Violation
from raftcoord.consensus.rules.liveness import smallest_ttl
from raftcoord.server.config.sections import RaftConfig

if TYPE_CHECKING:
    from chaos.simulation.programs.user import User

FAILOVER_TTL = smallest_ttl(election_timeout=RaftConfig().election_timeout, sync=0.0)
"""The shortest ttl that must outlast the failure of a leader."""
TTLS = (2.0, 3.0, 5.0, FAILOVER_TTL, FAILOVER_TTL, FAILOVER_TTL, 15.0)
TIMER_SLACK = 0.05
"""Seconds by which a call may end late."""


class Program:
    """One task of a user, which repeats `step`.

    Attributes:
        outlasts_others: whether it runs until the other programs have ended and it has settled.
        pause: mean seconds between two steps.
    """

    kind: ClassVar[str]
    outlasts_others: ClassVar[bool] = False
    pause: ClassVar[float] = 1.0

    def __init__(self, user: User, number: int) -> None:
        self.user, self.client, self.committed = user, user.client, user.scene.committed
        self.scene = user.scene
        self.name = f"{user.name}.{self.kind}-{number}"
        self.rng = Random(f"{user.world.seed}/{self.name}")
        self.ttl = self.rng.choice(TTLS)
        self._call: Call | None = None
        self._began = self._paused_before = 0.0
        self._streaks = FailureStreaks()

    @property
    def now(self) -> float:
        """The virtual time."""
        return self.user.world.loop.time()

    async def step(self) -> None:
        """Use the client once."""
        raise NotImplementedError

    def check(self) -> None:
        """Check the program's objects. It is called twice a virtual second."""

    def unsettled(self) -> str | None:
        """Describe what is still missing after the faults, or return None."""
        return None

    async def run(self) -> None:
        """Repeat `step` until cancelled."""
        while True:
            is_eager = self.rng.random() < 0.3
            await asyncio.sleep(0.0001 if is_eager else self.rng.expovariate(1 / self.pause))
            await self.step()

    async def work(self, longest: float) -> None:
        """Spend some time: usually little, and sometimes up to `longest` seconds."""
        await asyncio.sleep(self.rng.uniform(0.0, longest if self.rng.random() < 0.4 else 0.3))

    # Reports.

    def note(self, text: str) -> None:
        """Tell the observers what the program does."""
        self.user.world.observers.noted(self.now, self.name, text)

    def fail(self, judge: str, text: str) -> None:
        """End the run with a violation, without an exception that the client could catch."""
        self.user.world.fail(Violation(judge, f"{self.name} {text}"))

    def is_overdue(self, since: float, more: float = 0.0) -> bool:
        """Return whether the client has had a majority after `since` for long enough to recover."""
        user = self.user
        return self.now > max(since, user.scene.reach.since(user.name)) + user.prompt + more

    def judge_loss(self, what: str) -> None:
        """Fail if a lease has just ended although the client could have renewed it."""
        since = self.scene.reach.since(self.user.name, same_leader=self.ttl < FAILOVER_TTL)
        self.note(f"loses {what}")
        if since < self.now - self.ttl:
            text = f"with a ttl of {self.ttl:g} s, but has had a majority since {since:.3f}"
            self.fail(CLIENT_LEASES, f"loses {what} {text}")

    # Calls.

    @asynccontextmanager
    async def calls(self, on_end: Callable[[], None] = lambda: None) -> AsyncIterator[None]:
        """Judge the block's calls and swallow their exception. Sometimes cancel the block.

        Args:
            on_end: called when the block has ended in any way.
        """
        is_impatient = self.rng.random() < self.user.cancels
        patience = asyncio.timeout(10 ** self.rng.uniform(-3.0, 0.7) if is_impatient else None)
        try:
            async with patience:
                yield
        except Exception as error:  # judged by the call's contract
            if patience.expired() and isinstance(error, TimeoutError):
                self.note("cancels its call")
            elif self._call is None:
                raise
            else:
                self.end(error)
        else:
            self.end()
        finally:
            self._call = None
            on_end()

    def begin(self, kind: str, wait: float | None = 0.0) -> None:
        """Record that the previous call has returned, and that one of this kind begins."""
        self.end()
        user = self.user
        wait = inf if wait is None else wait
        self._call = Call(kind, wait, user.retry_timeout, user.request_timeout or inf)
        self._began, self._paused_before = self.now, user.paused_for()
        self.note(f"calls {kind}" + (f" with wait={wait:g}" if wait else ""))

    def end(self, error: Exception | None = None) -> None:
        """Record that the current call, if any, has returned or raised."""
        self.check_duration()
        call, self._call = self._call, None
        if call is None:
            return
        name = None if error is None else type(error).__name__
        self.note(f"{call.kind}: {f'{name}: {error}' if error else 'ok'}")
        outcome = "ok" if error is None else "unknown" if name in OUTAGE else "refused"
        self.user.world.clients.counts[outcome] += 1
        for text in call.broken_promises(name, self.now - self._began):
            self.fail(CLIENT_CALLS, f"calls {call.kind}, which {text}: {error}")
        if name not in OUTAGE:
            self._streaks.served(call.kind, self.now)
            return
        # A short `request_timeout` may end calls while the client is finding a working node.
        # The client need not leave a node that responds, however slowly.
        narrowed_at = self.scene.reach.narrowed_at(self.user.name)
        first = self._streaks.failed(call.kind, self._began, narrowed_at)
        first = max(first, self.scene.reach.slow_until(self.user.name))
        since = self.scene.reach.since(self.user.name)
        if self._began > (max(first, since) + self.user.prompt if call.has_deadline else since):
            text = f"although it has had a majority since {since:.3f}: {error}"
            self.fail(CLIENT_CALLS, f"gets {name} from {call.kind}, {text}")

    def check_duration(self) -> None:
        """Fail if the current call has exceeded its limit, unless its process was paused."""
        call = self._call
        if call is not None and self.user.paused_for() == self._paused_before:
            took = self.now - self._began
            if took > call.limit + TIMER_SLACK:
                self.fail(
                    CLIENT_CALLS, f"is in {call.kind} for {took:.3f} s; the limit is {call.limit:g}"
                )
