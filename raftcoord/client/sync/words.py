"""Elections, transactions, rings and watches for threads."""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, Self, TypeVar, Unpack

from raftcoord import arguments
from raftcoord.client import transactions as words
from raftcoord.client.core import Core, Forkable
from raftcoord.client.errors import LockLost, Misused
from raftcoord.client.options import LeadOptions, of_election
from raftcoord.client.runtime.callables import check_callback, finished
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.sync.locks import Grant, Taking
from raftcoord.client.watches import Change, Watching

_log = logging.getLogger("raftcoord.client")
T = TypeVar("T")


class Term(Grant):
    """A period of leadership: the grant of an election."""

    def proclaim(self, value: Any) -> None:
        """Publish a value as the leader.

        Args:
            value: any JSON value of up to 4 KiB.

        Raises:
            NotHolder: the term has ended.
        """
        self._core.background.run(words.proclaim(self._core.caller, self, value))


class Election(Forkable, Handle):
    """A leader election: one candidate leads while the others wait.

    Example:
        with client.election("scheduler").lead() as term:
            term.proclaim({"address": "10.0.0.1:80"})
    """

    def __init__(self, core: Core, name: str) -> None:
        self._core = core
        self._name = arguments.name("name", name)

    def _label(self) -> str:
        return self._name

    def lead(self, **how: Unpack[LeadOptions]) -> Taking[Term]:
        """Return a context manager that waits for leadership and resigns on exit.

        Args:
            **options: see `LeadOptions`.
        """
        return Taking(self._core, of_election(self._name, how), Term)

    def run(self, work: Callable[[Term], T], **how: Unpack[LeadOptions]) -> T:
        """Run a function as the leader and return its result.

        If leadership is lost, `term.lost` is set. Once the function has ended, it is called again
        in the next term.

        Args:
            work: called with the `Term`.
            **options: see `LeadOptions`.
        """
        check_callback("work", work, awaited=False)
        while True:
            term = None
            try:
                with self.lead(**how) as term:
                    return finished(work, work(term))
            except LockLost:
                if term is None or not term.lost.is_set():
                    raise

    def state(self) -> dict[str, Any]:
        """Return `{name, leader, last, value, value_token, value_ago, queue}`.

        `leader` is None while the election has no leader.
        """
        return self._core.background.run(words.election(self._core.caller, self._name))

    def watch(self) -> Watch:
        """Return a watch that reports each new leader, new value and vacancy, in order."""
        return Watch(self._core, f"elections/{self._name}", None)


class Watch(Handle):
    """Iterator over changes in the cluster. It ends when `close` is called.

    Example:
        for change in client.watch("locks/"):
            print(change.kind, change.path)
    """

    def __init__(self, core: Core, prefix: str, since: int | None) -> None:
        self._core = core

        async def made() -> Watching:
            return Watching(core.caller, prefix, since)

        self._watching = core.background.run(made())

    def ready(self) -> Self:
        """Wait until the watch is established, so that no later change is missed. Return self."""
        self._core.background.run(self._watching.ready())
        return self

    def __iter__(self) -> Iterator[Change]:
        return self

    def __next__(self) -> Change:
        change = self._core.background.run(self._watching.next())
        if change is None:
            raise StopIteration
        return change

    def close(self) -> None:
        """Stop watching and end the iteration."""
        self._core.background.run(self._watching.close())


class Transaction(Handle):
    """A two-phase commit. It commits when its block ends, or rolls back if the block raises.

    Example:
        with client.transaction(["orders", "stock"]) as transaction:
            prepare_both(transaction.id)
            transaction.vote("orders", "stock")
    """

    def __init__(self, core: Core, begin: Callable[[], Coroutine[Any, Any, words.Deal]]) -> None:
        self._core = core
        self._begin = begin
        self._deal: words.Deal | None = None

    @property
    def deal(self) -> words.Deal:
        """The running transaction. Raises Misused before the block is entered."""
        if self._deal is None:
            text = "the transaction begins with `with client.transaction(...) as transaction:`"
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

    def vote(self, *participants: str, vote: str = "commit") -> None:
        """Record a vote for one or more participants.

        Args:
            *participants: names of the participants.
            vote: `"commit"` or `"abort"`.

        Raises:
            TransactionDecided: the transaction is already decided.
            VoteConflict: a participant has already voted differently.
        """
        self._core.background.run(self.deal.vote(participants, vote))

    def commit(self) -> None:
        """Commit without waiting for the end of the block.

        Raises:
            TransactionDecided: the transaction is aborted.
            VotesMissing: a participant has not voted.
        """
        self._core.background.run(self.deal.commit())

    def rollback(self) -> None:
        """Abort the transaction. Raises TransactionDecided if it is already committed."""
        self._core.background.run(self.deal.rollback())

    def acknowledge(self, participant: str) -> None:
        """Report that a participant has applied the decision.

        Raises:
            TransactionOpen: there is no decision yet.
        """
        self._core.background.run(self.deal.acknowledge(participant))

    def __enter__(self) -> Self:
        self._deal = self._core.background.run(self._begin())
        return self

    def __exit__(self, kind: Any, error: BaseException | None, trace: Any) -> None:
        self._core.background.finish(self.deal.finish(error))
