"""Transactions of the blocking client."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Self

from raftcoord.client.core import Core
from raftcoord.client.errors import Misused
from raftcoord.client.json_values import reject_changes, warn_of_result
from raftcoord.client.options import Duration
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.transactions import BaseTracked, TransactionHandle, Until, Vote


class Transaction(Handle):
    """A two-phase commit. It commits when its block ends, or rolls back if the block raises.

    Example:
        with client.transaction(["orders", "stock"]) as transaction:
            prepare_both(transaction.id)
            transaction.vote("orders", "stock")
        for participant in ("orders", "stock"):
            commit_prepared(participant, transaction.id)
            transaction.acknowledge(participant)

    The cluster keeps a commit until every participant has acknowledged it.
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


class TrackedTransaction(BaseTracked):
    """A saga, a TCC transaction or a message. It continues if this process dies.

    The properties are as of the latest method call; `wait(0)` refreshes them.
    """

    def __init__(self, core: Core, view: dict[str, Any]) -> None:
        super().__init__(core.connection, view)
        self._core = core

    def wait(self, seconds: Duration | None = None, *, until: Until = "decided") -> str | None:
        """Return the decision, `"commit"` or `"abort"`, or None if the time runs out.

        Args:
            seconds: time to wait; None waits forever.
            until: `"finished"` also waits for every undo, confirmation or delivery.

        Raises:
            Forgotten: the retention has ended. This says nothing about the decision.
        """
        return self._core.background.wait(self._wait(seconds, until))

    def vote(self, participant: str, *, vote: Vote = "commit", result: Any = None) -> None:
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
        self._core.background.run(self._vote(participant, vote, result))

    def acknowledge(self, participant: str) -> None:
        """Report that a participant has applied the decision. Raises TransactionOpen."""
        self._core.background.run(self._acknowledge(participant))

    def rollback(self) -> None:
        """Abort and undo the transaction. Raises TransactionDecided if it is committed."""
        self._core.background.run(self._change("rollback"))

    def retry(self) -> None:
        """Skip the backoff of the failed requests, or of the failed functions of a `Saga`."""
        self._core.background.run(self._change("retry"))
