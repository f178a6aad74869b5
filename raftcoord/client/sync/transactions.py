"""Transactions of the blocking client."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Self

from raftcoord.client.core import Core
from raftcoord.client.errors import Misused
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.transactions import TransactionHandle


class Transaction(Handle):
    """A two-phase commit. It commits when its block ends, or rolls back if the block raises.

    Example:
        with client.transaction(["orders", "stock"]) as transaction:
            prepare_both(transaction.id)
            transaction.vote("orders", "stock")
    """

    def __init__(
        self, core: Core, begin: Callable[[], Coroutine[Any, Any, TransactionHandle]]
    ) -> None:
        self._core = core
        self._begin = begin
        self._handle: TransactionHandle | None = None

    @property
    def _active(self) -> TransactionHandle:
        """The running transaction. Raises Misused before the block is entered."""
        if self._handle is None:
            text = "the transaction begins with `with client.transaction(...) as transaction:`"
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

    def vote(self, *participants: str, vote: str = "commit") -> None:
        """Record a vote for one or more participants.

        Args:
            *participants: names of the participants.
            vote: `"commit"` or `"abort"`.

        Raises:
            TransactionDecided: the transaction is already decided.
            VoteConflict: a participant has already voted differently.
        """
        self._core.background.run(self._active.vote(participants, vote))

    def commit(self) -> None:
        """Commit without waiting for the end of the block.

        Raises:
            TransactionDecided: the transaction is aborted.
            VotesMissing: a participant has not voted.
        """
        self._core.background.run(self._active.commit())

    def rollback(self) -> None:
        """Abort the transaction. Raises TransactionDecided if it is already committed."""
        self._core.background.run(self._active.rollback())

    def acknowledge(self, participant: str) -> None:
        """Report that a participant has applied the decision.

        Raises:
            TransactionOpen: there is no decision yet.
        """
        self._core.background.run(self._active.acknowledge(participant))

    def __enter__(self) -> Self:
        self._handle = self._core.background.run(self._begin())
        return self

    def __exit__(self, kind: Any, error: BaseException | None, trace: Any) -> None:
        self._core.background.run_shielded(self._active.finish(error))
