"""Transactions of the asyncio client."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Self

from raftcoord.client.aio.binding import LoopBinding
from raftcoord.client.errors import Misused
from raftcoord.client.json_values import reject_changes, warn_of_result
from raftcoord.client.locks.locker import Locker
from raftcoord.client.options import Duration
from raftcoord.client.runtime.background import shielded
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.transactions import BaseTracked, TransactionHandle, Until, Vote


class AsyncTransaction(Handle):
    """A two-phase commit. It commits when its block ends, or rolls back if the block raises.

    Example:
        async with client.transaction(["orders", "stock"]) as transaction:
            await prepare_both(transaction.id)
            await transaction.vote("orders", "stock")
        for participant in ("orders", "stock"):
            await commit_prepared(participant, transaction.id)
            await transaction.acknowledge(participant)

    The cluster keeps a commit until every participant has acknowledged it.
    """

    def __init__(
        self, begin: Callable[[Locker], Awaitable[TransactionHandle]], binding: LoopBinding
    ) -> None:
        self._binding = binding
        self._begin = begin
        self._handle: TransactionHandle | None = None

    @property
    def _active(self) -> TransactionHandle:
        """The running transaction. Raises Misused before the block is entered."""
        if self._handle is None:
            text = "a transaction begins with `async with client.transaction(...) as name:`"
            raise Misused(text, reason="not-begun")
        return self._handle

    @property
    def id(self) -> int:
        """The id that the cluster assigned to the transaction."""
        return self._active.id

    @property
    def decision(self) -> str | None:
        """`"commit"`, `"abort"`, or None while this client knows of no decision."""
        return self._active.decision

    async def vote(self, *participants: str, vote: str = "commit") -> None:
        """Record a vote for one or more participants.

        Args:
            *participants: names of the participants.
            vote: `"commit"` or `"abort"`.

        Raises:
            TransactionDecided: the transaction is already decided.
            VoteConflict: a participant has already voted differently.
        """
        await self._active.vote(participants, vote)

    async def commit(self) -> None:
        """Commit without waiting for the end of the block.

        Raises:
            TransactionDecided: the transaction is aborted.
            VotesMissing: a participant has not voted.
        """
        await self._active.commit()

    async def rollback(self) -> None:
        """Abort the transaction. Raises TransactionDecided if it is already committed."""
        await self._active.rollback()

    async def acknowledge(self, participant: str) -> None:
        """Report that a participant has applied the decision.

        Raises:
            TransactionOpen: there is no decision yet.
        """
        await self._active.acknowledge(participant)

    async def __aenter__(self) -> Self:
        self._handle = await self._begin(self._binding.locker)
        return self

    async def __aexit__(self, kind: Any, error: BaseException | None, trace: Any) -> None:
        await shielded(self._active.finish(error))


class AsyncTrackedTransaction(BaseTracked):
    """A saga, a TCC transaction or a message. It continues if this process dies.

    The properties are as of the latest method call; `wait(0)` refreshes them.
    """

    def __init__(self, binding: LoopBinding, view: dict[str, Any]) -> None:
        super().__init__(binding.connection, view)
        self._binding = binding

    async def wait(
        self, seconds: Duration | None = None, *, until: Until = "decided"
    ) -> str | None:
        """Return the decision, `"commit"` or `"abort"`, or None if the time runs out.

        Args:
            seconds: time to wait; None waits forever.
            until: `"finished"` also waits for every undo, confirmation or delivery.

        Raises:
            Forgotten: the retention has ended. This says nothing about the decision.
        """
        return await self._wait(seconds, until)

    async def vote(self, participant: str, *, vote: Vote = "commit", result: Any = None) -> None:
        """Vote for a participant that has no URL or has responded with 202.

        Args:
            participant: name of the participant.
            vote: `"commit"` or `"abort"`.
            result: JSON value. If it exceeds 16 KiB, the vote counts without it, and the
                participant is listed in `dropped_results`.

        Raises:
            TransactionDecided: the vote is too late. After an abort, undo the work.
            VoteConflict: the participant has already voted differently.
        """
        reject_changes("result", result)
        warn_of_result(participant, result)
        await self._vote(participant, vote, result)

    async def acknowledge(self, participant: str) -> None:
        """Report that a participant has applied the decision. Raises TransactionOpen."""
        await self._acknowledge(participant)

    async def rollback(self) -> None:
        """Abort and undo the transaction. Raises TransactionDecided if it is committed."""
        await self._change("rollback")

    async def retry(self) -> None:
        """Skip the backoff of the failed requests, or of the failed functions of a `Saga`."""
        await self._change("retry")
