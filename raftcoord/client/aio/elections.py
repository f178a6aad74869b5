"""Leader elections of the asyncio client."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, Unpack

from raftcoord.client.aio.binding import LoopBinding
from raftcoord.client.aio.locks import AsyncAcquirable, AsyncGrant
from raftcoord.client.aio.watches import AsyncWatch
from raftcoord.client.json_values import check_value
from raftcoord.client.locks import elections
from raftcoord.client.options import Duration, LeadOptions, parse_lead_options
from raftcoord.client.runtime.callables import check_callback, ensure_finished
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.watches import WatchStream
from raftcoord.shared import arguments
from raftcoord.shared.results import ElectionState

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
        check_value("value", value)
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

        It is also called again if it raises Unavailable or OutcomeUnknown, or any error of the
        client, such as GuardFailed, after the term was lost. Other exceptions end `run`.

        Args:
            work: called with the `AsyncTerm`.
            **options: see `LeadOptions`.
        """
        check_callback("work", work, awaited=True)
        while True:
            term, is_done = None, False
            try:
                async with self.lead(**options) as term:
                    done: Any = work(term)
                    result: T = await done if inspect.isawaitable(done) else done
                    result, is_done = ensure_finished(work, result), True
                return result
            except Exception as error:
                if term is None or not elections.should_run_again(
                    term, error, is_lost=term.lost.is_set(), is_done=is_done
                ):
                    raise

    async def state(self) -> ElectionState:
        """Return the current leader, the published value and the waiting candidates."""
        return await elections.fetch_state(self._binding.connection, self._name)

    def watch(self, *, timeout: Duration | None = None) -> AsyncWatch:
        """Return a watch that reports each new leader, new value and vacancy, in order.

        Args:
            timeout: seconds that each read may wait before it raises TimeoutError; None for no
                limit. The watch stays open.
        """
        stream = WatchStream(self._binding.connection, f"elections/{self._name}", None, exact=True)
        return AsyncWatch(self._binding, stream, timeout)
