"""Elections, transactions, rings and watches for tasks."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Self, TypeVar, Unpack

from raftcoord import arguments
from raftcoord.client import transactions as words
from raftcoord.client.aio.binding import Here
from raftcoord.client.aio.locks import AsyncGrant, AsyncTaking
from raftcoord.client.errors import LockLost, Misused
from raftcoord.client.locks.locker import Locker
from raftcoord.client.options import LeadOptions, of_election
from raftcoord.client.runtime.callables import check_callback, finished
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.watches import Change, Watching

T = TypeVar("T")


class AsyncTerm(AsyncGrant):
    """A period of leadership: the grant of an election."""

    async def proclaim(self, value: Any) -> None:
        """Publish a value as the leader.

        Args:
            value: any JSON value of up to 4 KiB.

        Raises:
            NotHolder: the term has ended.
        """
        await words.proclaim(self._locker.caller, self, value)


class AsyncElection(Handle):
    """A leader election: one candidate leads while the others wait.

    Example:
        async with client.election("scheduler").lead() as term:
            await term.proclaim({"address": "10.0.0.1:80"})
    """

    def __init__(self, here: Here, name: str) -> None:
        self._here = here
        self._name = arguments.name("name", name)

    def _label(self) -> str:
        return self._name

    def lead(self, **how: Unpack[LeadOptions]) -> AsyncTaking[AsyncTerm]:
        """Return a context manager that waits for leadership and resigns on exit.

        Args:
            **options: see `LeadOptions`.
        """
        return AsyncTaking(self._here, of_election(self._name, how), AsyncTerm)

    async def run(self, work: Callable[[AsyncTerm], Awaitable[T]], **how: Unpack[LeadOptions]) -> T:
        """Run a function as the leader and return its result.

        If leadership is lost, the function is cancelled and called again in the next term.

        Args:
            work: called with the `AsyncTerm`.
            **options: see `LeadOptions`.
        """
        check_callback("work", work, awaited=True)
        while True:
            term = None
            try:
                async with self.lead(**how) as term:
                    done: Any = work(term)
                    result: T = await done if inspect.isawaitable(done) else done
                    return finished(work, result)
            except LockLost:
                if term is None or not term.lost.is_set():
                    raise

    async def state(self) -> dict[str, Any]:
        """Return `{name, leader, last, value, value_token, value_ago, queue}`.

        `leader` is None while the election has no leader.
        """
        return await words.election(self._here.caller, self._name)

    def watch(self) -> AsyncWatch:
        """Return a watch that reports each new leader, new value and vacancy, in order."""
        return AsyncWatch(Watching(self._here.caller, f"elections/{self._name}", None))


class AsyncWatch(Handle):
    """Asynchronous iterator over changes in the cluster. It ends when `close` is called or the
    event loop ends.

    Example:
        async for change in client.watch("locks/"):
            print(change.kind, change.path)
    """

    def __init__(self, watching: Watching) -> None:
        self._watching = watching

    async def ready(self) -> Self:
        """Wait until the watch is established, so that no later change is missed. Return self."""
        await self._watching.ready()
        return self

    def __aiter__(self) -> AsyncIterator[Change]:
        return self

    async def __anext__(self) -> Change:
        change = await self._watching.next()
        if change is None:
            raise StopAsyncIteration
        return change

    async def close(self) -> None:
        """Stop watching and end the iteration."""
        await self._watching.close()


class AsyncTransaction(Handle):
    """A two-phase commit. It commits when its block ends, or rolls back if the block raises.

    Example:
        async with client.transaction(["orders", "stock"]) as transaction:
            await prepare_both(transaction.id)
            await transaction.vote("orders", "stock")
    """

    def __init__(self, begin: Callable[[Locker], Awaitable[words.Deal]], here: Here) -> None:
        self._here = here
        self._begin = begin
        self._deal: words.Deal | None = None

    @property
    def deal(self) -> words.Deal:
        """The running transaction. Raises Misused before the block is entered."""
        if self._deal is None:
            text = "a transaction begins with `async with client.transaction(...) as name:`"
            raise Misused(text, reason="not-begun")
        return self._deal

    @property
    def id(self) -> int:
        """The id that the cluster assigned to the transaction."""
        return self.deal.id

    @property
    def decision(self) -> str | None:
        """`"commit"`, `"abort"`, or None while this client knows of no decision."""
        return self.deal.decision

    async def vote(self, *participants: str, vote: str = "commit") -> None:
        """Record a vote for one or more participants.

        Args:
            *participants: names of the participants.
            vote: `"commit"` or `"abort"`.

        Raises:
            TransactionDecided: the transaction is already decided.
            VoteConflict: a participant has already voted differently.
        """
        await self.deal.vote(participants, vote)

    async def commit(self) -> None:
        """Commit without waiting for the end of the block.

        Raises:
            TransactionDecided: the transaction is aborted.
            VotesMissing: a participant has not voted.
        """
        await self.deal.commit()

    async def rollback(self) -> None:
        """Abort the transaction. Raises TransactionDecided if it is already committed."""
        await self.deal.rollback()

    async def acknowledge(self, participant: str) -> None:
        """Report that a participant has applied the decision.

        Raises:
            TransactionOpen: there is no decision yet.
        """
        await self.deal.acknowledge(participant)

    async def __aenter__(self) -> Self:
        self._deal = await self._begin(self._here.locker)
        return self

    async def __aexit__(self, kind: Any, error: BaseException | None, trace: Any) -> None:
        await asyncio.shield(self.deal.finish(error))
