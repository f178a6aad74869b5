"""Programs that begin the runs of a saga, execute them, and recover them."""

from __future__ import annotations

import asyncio
from itertools import count
from random import Random
from typing import TYPE_CHECKING

from chaos.simulation.judges.base import CLIENT_CALLS
from chaos.simulation.programs.executions import SAGA
from chaos.simulation.programs.program import Program
from chaos.simulation.programs.transactions import LONGEST_STEP, PARTICIPANTS
from raftcoord.client import Message, Saga, StepRefused

if TYPE_CHECKING:
    from chaos.simulation.programs.user import User

_PREVIOUS = dict(zip(PARTICIPANTS, (None, *PARTICIPANTS), strict=False))
"""Step → the one before it."""
LONGEST_SHIFT = 12.0
"""Most seconds after which a worker is stopped or cancelled, if it is."""


class SagaProgram(Program):
    """A program with a saga of two steps, which record their effects for all programs.

    In half of the seeds, the saga also has both hooks.
    """

    def __init__(self, user: User, number: int) -> None:
        super().__init__(user, number)
        self.saga = Saga(SAGA, ttl=self.ttl, retry_interval=0.5, max_retry_interval=2, settle=2)
        for name in PARTICIPANTS:
            self.saga.step(self._do, name=name).undo(self._undo)
        self.has_hooks = Random(f"{user.world.seed}/hooks").random() < 0.5
        if self.has_hooks:
            self.saga.on_commit(self._hook, name="commit")
            self.saga.on_abort(self._hook, name="abort")
        self.scene.executions.add(self, self.user.name)
        self._orders = count(1)

    def new_key(self) -> str:
        """Return the key of a new run."""
        return f"{self.name}/{next(self._orders)}"

    async def _do(self, message: Message) -> None:
        await self._execute(message, _PREVIOUS[message.participant])
        if (chance := self.rng.random()) < 0.1:
            raise StepRefused if chance < 0.05 else ConnectionError
        self.scene.effects.add((message.transaction, message.participant, "done"))

    async def _undo(self, message: Message) -> None:
        await self._execute(message)
        self.scene.effects.add((message.transaction, message.participant, "undone"))

    async def _hook(self, message: Message) -> None:
        number, decision = message.transaction, self.committed.decisions[message.transaction]
        if not message.participant.startswith(f"(on_{decision})"):
            self.fail(
                CLIENT_CALLS, f"calls {message.participant} of saga {number} after {decision}"
            )
        await self._execute(message)
        self.scene.hooked.add(number)

    async def _execute(self, message: Message, previous: str | None = None) -> None:
        with self.scene.executions.executing(self, message, previous):
            await self.work(LONGEST_STEP)


class Shop(SagaProgram):
    """A service that runs a saga for each order."""

    kind = "saga"
    pause = 3.0

    async def step(self) -> None:
        async with self.calls():
            self.begin("run saga")
            order = await self.saga.run(self.client, key=self.new_key())
            if order.decision != self.committed.decisions[order.id]:
                self.fail(CLIENT_CALLS, f"is told {order.decision} for saga {order.id}")


class Starter(SagaProgram):
    """A service that leaves its orders to the workers, and withdraws some."""

    kind = "saga-starter"
    pause = 5.0

    async def step(self) -> None:
        async with self.calls():
            self.begin("write")
            order = await self.saga.start(self.client, key=self.new_key())
            # No contract covers a rollback and its read, if only the read has a time limit.
            if self.rng.random() < 0.4 and self.user.request_timeout is None:
                self.end()
                await self.work(LONGEST_STEP)
                self.begin("roll back saga")
                await order.rollback()


class SagaWorker(SagaProgram):
    """A worker that finishes the sagas that the others have left, and is sometimes restarted."""

    kind = "saga-worker"
    outlasts_others = True

    async def step(self) -> None:
        ending = self.rng.choice(("never", "stop", "stop", "cancel", "cancel"))
        seconds, stop = self.rng.uniform(0.0, LONGEST_SHIFT), asyncio.Event()
        if ending == "stop":
            asyncio.get_running_loop().call_later(seconds, stop.set)
        async with self.calls():
            self.begin("run")
            limit = asyncio.timeout(seconds if ending == "cancel" else None)
            try:
                async with limit:
                    concurrency = self.rng.choice((1, 1, 2, 8))
                    await self.saga.work(self.client, concurrency=concurrency, stop=stop)
            except TimeoutError:
                if not limit.expired():
                    raise
            if not (stop.is_set() or limit.expired()):
                self.fail(CLIENT_CALLS, "returns from Saga.work")

    def check(self) -> None:
        effects, decisions = self.scene.effects, self.committed.decisions
        for number, name, effect in effects:
            if effect == "undone" and decisions[number] != "abort":
                self.fail(CLIENT_CALLS, f"finds {name} of saga {number} undone without an abort")

    def unsettled(self) -> str | None:
        if self.committed.unfinished:
            return f"has not finished {min(self.committed.unfinished)}"
        effects = self.scene.effects
        for number, name, _ in sorted(effects):
            if self.has_hooks and number not in self.scene.hooked:
                return f"has left saga {number} without its hook"
            is_committed = self.committed.decisions[number] == "commit"
            for each in PARTICIPANTS if is_committed else (name,):
                if (number, each, "done" if is_committed else "undone") not in effects:
                    return f"has left the step {each} of saga {number} without its effect or undo"
        return None
