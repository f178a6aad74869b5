"""Simulated participants of sagas, TCC and reliable messages.

A service refuses, fails, hangs, throttles, or responds 202 and votes through the API. Its requests
are duplicated and delayed, so a step can arrive after its undo. Like a real participant, it relies
on a barrier: the first request that it executes determines whether the step happens.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any

import msgspec

from chaos.simulation.observer import World
from chaos.workloads.sagas import DECLINED
from raftcoord.server.saga_callbacks.sender import HttpResponse, NotDelivered

HOST = "services"
THROTTLED, RETRY_AFTER = 429, 2
"""The status that comes with a Retry-After, and its seconds."""
Message = dict[str, Any]


class Services:
    """All services and their data.

    Attributes:
        effects: (transaction, participant) → "done", "refused", "confirmed" or "undone".
        seen: number of times that each unusual case occurred.
        pending: number of late requests and API votes that are still to come.
    """

    def __init__(self, world: World) -> None:
        self.effects: dict[tuple[int, str], str] = {}
        self.seen = Counter[str]()
        self.pending = 0
        self._world = world
        self._random = Random(f"{world.seed}/services")

    async def serve(self, message: Message, timeout: float) -> HttpResponse:
        """Return the response to a request. Raises NotDelivered."""
        await asyncio.sleep(self._random.uniform(0.001, 0.1))
        if self._happens("late copy", 0.25):
            self._later(self._execute_copy, message)
        if self._happens("hang", 0.02):
            await asyncio.sleep(timeout)
            raise NotDelivered("the request timed out")
        if self._happens("error", 0.12):
            # 409 is a refusal only in response to a step; a decision cannot be refused.
            return HttpResponse(self._random.choice((500, 409 if message["decision"] else 404)))
        if self._happens("throttled", 0.04):
            return HttpResponse(THROTTLED, headers={"Retry-After": str(RETRY_AFTER)})
        if message["decision"] is None and self._happens("accepted", 0.1):
            self._later(self._vote, message)
            return HttpResponse(202)
        succeeded = self._execute(message)
        if self._happens("lost response", 0.08):
            raise NotDelivered("the connection was reset")
        body = self._body()
        if not succeeded:
            return HttpResponse(DECLINED if self._happens("declined", 0.5) else 409, body)
        return HttpResponse(self._random.choice((200, 201)) if body else 204, body)

    def _happens(self, case: str, share: float) -> bool:
        happens = not self._world.participants.calm and self._random.random() < share
        self.seen[case] += happens
        return happens

    def _execute(self, message: Message) -> bool:
        """Apply a request behind the barrier. Return False to refuse a step."""
        key, decision = (message["transaction"], message["participant"]), message["decision"]
        if decision is not None:
            self.seen["undo without step"] += decision == "abort" and key not in self.effects
            self.effects[key] = "confirmed" if decision == "commit" else "undone"
            return True
        if key not in self.effects:
            self.effects[key] = "refused" if self._happens("refusal", 0.12) else "done"
        self.seen["step after undo"] += self.effects[key] == "undone"
        return self.effects[key] in ("done", "confirmed")

    def _body(self) -> bytes:
        """Return a body. Results differ between attempts, which reveals an overwritten one."""
        if self._happens("large result", 0.05):
            return msgspec.json.encode("x" * self._random.choice((2_000, 20_000)))
        result = msgspec.json.encode({"receipt": self._random.getrandbits(32)})
        return self._random.choice((result, result, result, b"", b"OK"))

    def _later(
        self, action: Callable[[Message], Coroutine[Any, Any, None]], message: Message
    ) -> None:
        """Run an action on the services' host, where it outlives the leader's process."""

        async def run() -> None:
            await asyncio.sleep(4.0 * self._random.random() ** 2)
            await action(message)
            self.pending -= 1

        self.pending += 1
        with self._world.loop.host(HOST):
            self._world.loop.create_task(run())

    async def _execute_copy(self, message: Message) -> None:
        self._execute(message)

    async def _vote(self, message: Message) -> None:
        """Execute an accepted step and vote once. If that fails, the leader's retry recovers."""
        self.seen["own vote"] += 1
        agent = self._world.clients.agent(f"{HOST}.{self.seen['own vote']}")
        await agent.ask(
            "transaction.vote",
            id=message["transaction"],
            participant=message["participant"],
            vote="commit" if self._execute(message) else "abort",
            result=agent.name,
        )
        agent.close()
