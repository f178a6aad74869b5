"""Leader elections of the blocking client."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, Unpack

from raftcoord.client.core import Core, Forkable
from raftcoord.client.json_values import check_value
from raftcoord.client.locks import elections
from raftcoord.client.options import Duration, LeadOptions, parse_lead_options
from raftcoord.client.runtime.callables import check_callback, ensure_finished
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.sync.locks import Acquirable, Grant
from raftcoord.client.sync.watches import Watch
from raftcoord.client.watches import WatchStream
from raftcoord.shared import arguments
from raftcoord.shared.results import ElectionState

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
        check_value("value", value)
        self._core.background.run(elections.proclaim(self._core.connection, self, value))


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

    def lead(self, **options: Unpack[LeadOptions]) -> Acquirable[Term]:
        """Return a context manager that waits for leadership and resigns on exit.

        Args:
            **options: see `LeadOptions`.
        """
        return Acquirable(self._core, parse_lead_options(self._name, options), Term)

    def run(self, work: Callable[[Term], T], **options: Unpack[LeadOptions]) -> T:
        """Run a function as the leader and return its result.

        If leadership is lost, `term.lost` is set. Once the function has ended, it is called again
        in the next term.

        That also happens if it raises Unavailable or OutcomeUnknown, or any error of the client,
        such as GuardFailed, after the term was lost. Other exceptions end `run`.

        Args:
            work: called with the `Term`.
            **options: see `LeadOptions`.
        """
        check_callback("work", work, awaited=False)
        while True:
            term, is_done = None, False
            try:
                with self.lead(**options) as term:
                    result, is_done = ensure_finished(work, work(term)), True
                return result
            except Exception as error:
                if term is None or not elections.should_run_again(
                    term, error, is_lost=term.lost.is_set(), is_done=is_done
                ):
                    raise

    def state(self) -> ElectionState:
        """Return the current leader, the published value and the waiting candidates."""
        return self._core.background.run(elections.fetch_state(self._core.connection, self._name))

    def watch(self, *, timeout: Duration | None = None) -> Watch:
        """Return a watch that reports each new leader, new value and vacancy, in order.

        Args:
            timeout: seconds that each read may wait before it raises TimeoutError; None for no
                limit. The watch stays open.
        """
        stream = WatchStream(self._core.connection, f"elections/{self._name}", None, exact=True)
        return Watch(self._core, stream, timeout)
