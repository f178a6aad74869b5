"""Programs that commit transactions, and that begin and recover sagas."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING

from chaos.simulation.judges.base import CLIENT_CALLS
from chaos.simulation.programs.program import Program
from raftcoord.client import AsyncTransaction, Message, Saga, StepRefused
from raftcoord.errors import TransactionDecided

if TYPE_CHECKING:
    from chaos.simulation.programs.user import User

PARTICIPANTS = ("orders", "stock")
LONGEST_STEP = 4.0
"""Most seconds that a participant works."""


class _VoteFailed(Exception):
    """Raised in place of an exception that has been judged already."""


class Coordinator(Program):
    """A service that commits across two participants."""

    kind = "transaction"
    pause = 2.0

    async def step(self) -> None:
        transaction = self.client.transaction(PARTICIPANTS, ttl=self.ttl, timeout=600)
        async with self.calls():
            self.begin("write in a session")
            try:
                async with transaction:
                    await self._prepare(transaction)
            except _VoteFailed:
                return
            except TransactionDecided:
                self._expect(transaction.id, "abort")
                raise
            self._expect(transaction.id, "commit")
            for participant in PARTICIPANTS:
                self.begin("acknowledge")
                await transaction.acknowledge(participant)

    async def _prepare(self, transaction: AsyncTransaction) -> None:
        """Do the work of the block. Its end then commits, or rolls back after an exception."""
        following = "roll back"
        try:
            self.end()
            await self.work(LONGEST_STEP)
            self.begin("decide")
            await transaction.vote(*PARTICIPANTS)
            following = "decide"
        except Exception as error:
            self.end(error)
            raise _VoteFailed from error
        finally:
            self.begin(following)

    def _expect(self, number: int, decision: str) -> None:
        if (decided := self.committed.decisions[number]) != decision:
            self.fail(
                CLIENT_CALLS, f"is told {decision} for transaction {number}, which has {decided}"
            )


class SagaProgram(Program):
    """A program with a saga of two steps, which record their effects for all programs."""

    def __init__(self, user: User, number: int) -> None:
        super().__init__(user, number)
        self.saga = Saga("order", ttl=self.ttl, retry_interval=0.5, max_retry_interval=2)
        for name in PARTICIPANTS:
            self.saga.step(self._do, name=name).undo(self._undo)

    async def _do(self, message: Message) -> None:
        await self.work(LONGEST_STEP)
        if (chance := self.rng.random()) < 0.1:
            raise StepRefused if chance < 0.05 else ConnectionError
        self.scene.effects.add((message.transaction, message.participant, "done"))

    async def _undo(self, message: Message) -> None:
        await self.work(LONGEST_STEP)
        self.scene.effects.add((message.transaction, message.participant, "undone"))


class Shop(SagaProgram):
    """A service that runs a saga for each order."""

    kind = "saga"
    pause = 3.0

    def __init__(self, user: User, number: int) -> None:
        super().__init__(user, number)
        self._orders = count(1)

    async def step(self) -> None:
        async with self.calls():
            self.begin("run saga")
            order = await self.saga.run(self.client, key=f"{self.name}/{next(self._orders)}")
            if order.decision != self.committed.decisions[order.id]:
                self.fail(CLIENT_CALLS, f"is told {order.decision} for saga {order.id}")


class SagaWorker(SagaProgram):
    """A worker that finishes the sagas that the shops have left."""

    kind = "saga-worker"
    outlasts_others = True

    async def step(self) -> None:
        async with self.calls():
            self.begin("run")
            await self.saga.work(self.client)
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
            is_committed = self.committed.decisions[number] == "commit"
            for each in PARTICIPANTS if is_committed else (name,):
                if (number, each, "done" if is_committed else "undone") not in effects:
                    return f"has left the step {each} of saga {number} without its effect or undo"
        return None
