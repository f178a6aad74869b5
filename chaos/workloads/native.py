"""The workload that uses the blocking `Client` as a program does.

The simulation checks the logic that both clients share. This covers what `Client` adds: threads
that wait for jobs, a cancellation from another thread, and one connection for all its traffic.

The history has none of the client's requests, but what the program sees:

- `native.call`: a call with its options and its exception; see `chaos.checkers.client_calls`.
- `native.hold`: the time during which the client reported a lock or a term as held.
- `native.leftover`: the time until the cluster lists no grant or wait of a caller that has gone.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from chaos.checkers.common.responses import NATIVE
from chaos.workloads.driver.agent import Agent
from chaos.workloads.workload import Workload
from raftcoord.client import Client, Grant
from raftcoord.client.options import RETRY_TIMEOUT
from raftcoord.errors import RaftcoordError, WaitCancelled

if TYPE_CHECKING:
    from chaos.history import Invoke
    from chaos.workloads.driver.caller import Caller

TTLS = (2.0, 3.0, 15.0)
WAITS = (0.0, 1.0, 4.0)
LONGEST_HOLD = 5.0
POLL_INTERVAL = 0.05
"""Seconds between two checks that a lock is still held, or has become free."""


class Native(Workload):
    """Locks, an election, a watch and a mirror through one `Client`. Locks are never nested."""

    name = "native"
    agent: Agent

    def __init__(self, agent: Caller) -> None:
        assert isinstance(agent, Agent), "simulate the client with --profile client"
        super().__init__(agent)
        self._prefix = agent.name_prefix + NATIVE
        self._names = [f"{self._prefix}{number}" for number in (1, 2)]
        self._request_timeout = agent.random.choice((None, None, 2.0))
        self._call: Invoke | None = None
        self._label = f"{agent.name}-{os.getpid()}"
        self._client = agent.closing.enter_context(
            Client(
                agent.urls,
                ca=agent.connect.ca or None,
                credential=agent.connect.credential or None,
                name=self._label,
                request_timeout=self._request_timeout,
            )
        )

    async def step(self) -> None:
        steps = (self._lock, self._lock, self._lock, self._lead, self._follow)
        with self._calls():
            self.agent.random.choice(steps)()
        if self.agent.chance(0.2):
            self._await_cleanup()
        await self.agent.pause(self.agent.random.uniform(0, 0.2))

    def _lock(self) -> None:
        random = self.agent.random
        names = random.sample(self._names, random.choice((1, 1, 2)))
        ttl, wait = random.choice(TTLS), random.choice(WAITS)
        lock = self._client.lock(*names, ttl=ttl, wait=wait)
        if cancels := self.agent.chance(0.3):
            threading.Timer(random.uniform(0, 0.5) ** 2, lock.cancel).start()
        self._begin("acquire", wait)
        with suppress(*[WaitCancelled] * cancels), lock as grant:
            self._hold(grant, ttl)
            self._begin("release")

    def _lead(self) -> None:
        ttl = self.agent.random.choice(TTLS)

        def work(term: Grant) -> None:
            self._hold(term, ttl)
            self._begin("run")

        self._begin("run")
        self._client.election(f"{self._prefix}leader").run(work, ttl=ttl)

    def _follow(self) -> None:
        self._begin("open watch")
        with self._client.watch(f"locks/{self._prefix}"):
            self._begin("open mirror")
            self._client.keys.mirror(self._prefix).close()

    def _hold(self, grant: Grant, ttl: float) -> None:
        self._end()
        agent = self.agent
        if not grant.remaining():
            return
        longest = agent.random.uniform(0, LONGEST_HOLD if agent.chance(0.15) else 0.1)
        holds = [
            agent.record_begin("native.hold", name=name, token=token, wait=longest, ttl=ttl)
            for name, token in grant.tokens.items()
        ]
        until = agent.seconds() + longest
        while (left := min(until - agent.seconds(), grant.remaining())) > 0:
            if agent.stopping.wait(min(left, POLL_INTERVAL)):
                break
        for hold in holds:
            agent.record_end(hold, lost=not grant.remaining())

    def _await_cleanup(self) -> None:
        line = self.agent.record_begin("native.leftover")
        while self._is_listed() and not self.agent.stopping.wait(POLL_INTERVAL):
            pass
        self.agent.record_end(line)

    def _is_listed(self) -> bool:
        """Return whether the cluster lists a grant or a wait of this process, or does not say."""
        try:
            states = [self._client.lock(name).contenders() for name in self._names]
        except RaftcoordError:
            return True
        return any(f"{self._label}/" in str(state) for state in states)

    # The record of calls.

    @contextmanager
    def _calls(self) -> Iterator[None]:
        """Record the exception that ends the block as that of its latest call."""
        try:
            yield
        except RaftcoordError as error:
            if self._call is None:
                raise
            self._end(error)
        self._end()

    def _begin(self, call: str, wait: float = 0.0) -> None:
        self._end()
        options = {"retry_timeout": float(RETRY_TIMEOUT), "request_timeout": self._request_timeout}
        self._call = self.agent.record_begin("native.call", call=call, wait=wait, **options)

    def _end(self, error: RaftcoordError | None = None) -> None:
        line, self._call = self._call, None
        if line is not None:
            raised = {"error": type(error).__name__, "detail": str(error)} if error else {}
            self.agent.record_end(line, **raised)
