"""Programs that commit transactions."""

from __future__ import annotations

from chaos.simulation.judges.base import CLIENT_CALLS
from chaos.simulation.programs.program import Program
from raftcoord.client import AsyncTransaction
from raftcoord.errors import TransactionDecided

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
