"""Leader elections of the asyncio client."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, Unpack

from raftcoord import arguments
from raftcoord.client.aio.binding import LoopBinding
from raftcoord.client.aio.locks import AsyncAcquirable, AsyncGrant
from raftcoord.client.aio.watches import AsyncWatch
from raftcoord.client.errors import LockLost
from raftcoord.client.locks import elections
from raftcoord.client.options import LeadOptions, parse_lead_options
from raftcoord.client.results import ElectionState
from raftcoord.client.runtime.callables import check_callback, ensure_finished
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.watches import WatchStream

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
        await elections.proclaim(self._locker.connection, self, value)


class AsyncElection(Handle):
    """A leader election: one candidate leads while the others wait.

    Example:
        async with client.election("scheduler").lead() as term:
            await term.proclaim({"address": "10.0.0.1:80"})
    """

    def __init__(self, binding: LoopBinding, name: str) -> None:
        self._binding = binding
        self._name = arguments.name("name", name)

    def _label(self) -> str:
        return self._name

    def lead(self, **options: Unpack[LeadOptions]) -> AsyncAcquirable[AsyncTerm]:
        """Return a context manager that waits for leadership and resigns on exit.

        Args:
            **options: see `LeadOptions`.
        """
        return AsyncAcquirable(self._binding, parse_lead_options(self._name, options), AsyncTerm)

    async def run(
        self, work: Callable[[AsyncTerm], Awaitable[T]], **options: Unpack[LeadOptions]
    ) -> T:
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
                async with self.lead(**options) as term:
                    done: Any = work(term)
                    result: T = await done if inspect.isawaitable(done) else done
                    return ensure_finished(work, result)
            except LockLost:
                if term is None or not term.lost.is_set():
                    raise

    async def state(self) -> ElectionState:
        """Return the current leader, the published value and the waiting candidates."""
        return await elections.fetch_state(self._binding.connection, self._name)

    def watch(self) -> AsyncWatch:
        """Return a watch that reports each new leader, new value and vacancy, in order."""
        path = f"elections/{self._name}"
        return AsyncWatch(WatchStream(self._binding.connection, path, None, exact=True))
