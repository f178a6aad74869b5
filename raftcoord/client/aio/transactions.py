"""Transactions of the asyncio client."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Self

from raftcoord.client.aio.binding import LoopBinding
from raftcoord.client.errors import Misused
from raftcoord.client.locks.locker import Locker
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.transactions import TransactionHandle


class AsyncTransaction(Handle):
    """A two-phase commit. It commits when its block ends, or rolls back if the block raises.

    Example:
        async with client.transaction(["orders", "stock"]) as transaction:
            await prepare_both(transaction.id)
            await transaction.vote("orders", "stock")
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

    deal = _active
    """Alias kept for compatibility."""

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
        await asyncio.shield(self._active.finish(error))
