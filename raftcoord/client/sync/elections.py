"""Leader elections of the blocking client."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, Unpack

from raftcoord import arguments
from raftcoord.client.core import Core, Forkable
from raftcoord.client.errors import LockLost
from raftcoord.client.locks import elections
from raftcoord.client.options import LeadOptions, parse_lead_options
from raftcoord.client.results import ElectionState
from raftcoord.client.runtime.callables import check_callback, ensure_finished
from raftcoord.client.runtime.handles import Handle
from raftcoord.client.sync.locks import Acquirable, Grant
from raftcoord.client.sync.watches import Watch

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

        Args:
            work: called with the `Term`.
            **options: see `LeadOptions`.
        """
        check_callback("work", work, awaited=False)
        while True:
            term = None
            try:
                with self.lead(**options) as term:
                    return ensure_finished(work, work(term))
            except LockLost:
                if term is None or not term.lost.is_set():
                    raise

    def state(self) -> ElectionState:
        """Return the current leader, the published value and the waiting candidates."""
        return self._core.background.run(elections.fetch_state(self._core.connection, self._name))

    def watch(self) -> Watch:
        """Return a watch that reports each new leader, new value and vacancy, in order."""
        return Watch(self._core, f"elections/{self._name}", None, exact=True)
