"""What a call of the Python client may raise, and how long it may take.

The simulation judges `AsyncClient` by these rules, and `chaos run` the blocking `Client`. Their
source is docs/reference/client.md, "Errors and retries", and the client's docstrings.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import NamedTuple

OUTAGE = ("Unavailable", "OutcomeUnknown")
ATTEMPTS = 20.0
"""Seconds that a request's first and last attempt may take beyond `retry_timeout`."""
ACQUIRE_GRACE = 5.0
"""The same for a whole acquire."""
PROMPT, PLAIN_PROMPT = 15.0, 40.0
"""Seconds within which a client with a working majority must notice a failed node and recover: on a
WebSocket, and over plain HTTP, which has no pings."""
CATCH_UP = 2.0
"""Seconds for which a call waits until lookups show its change of a ring."""
CLOCK_ERROR = 0.01
"""Fraction by which a node's clock may end a wait early."""


class Contract(NamedTuple):
    """The promises for one kind of call.

    Args:
        raises: names of the exceptions that may leave it.
        requests: most requests that it makes in turn; infinity if it may run for ever.
        opens_session: whether a request for a session may come first. One `request_timeout` covers
            both, but each has its own `retry_timeout`.
        catch_ups: how often it may wait for the client's copy of a ring.
        is_cleanup: whether `request_timeout` does not apply.
    """

    raises: tuple[str, ...] = OUTAGE
    requests: float = 1
    opens_session: bool = False
    catch_ups: int = 0
    is_cleanup: bool = False


CONTRACTS = {
    "acquire": Contract(("LockTimeout", *OUTAGE)),
    "release": Contract(("LockLost",), is_cleanup=True),  # the end of a block
    "send release": Contract(("LockLost",), requests=0),
    "run": Contract((), inf),  # `election.run` and `Saga.work`
    "read": Contract(("Unavailable",)),
    "write": Contract(),
    "write in a session": Contract(opens_session=True),
    "open watch": Contract(("Unavailable",)),
    "open mirror": Contract(("Unavailable",), requests=3),  # watch, one page, confirmation
    "next change": Contract((), inf),
    "next key change": Contract(("RevisionForgotten",), inf),
    "join": Contract(requests=10, catch_ups=3),
    "leave": Contract(requests=4, catch_ups=1, is_cleanup=True),
    "decide": Contract(("TransactionDecided", *OUTAGE)),
    "roll back": Contract((), is_cleanup=True),
    "acknowledge": Contract(is_cleanup=True),
    "run saga": Contract(requests=inf),
    "roll back saga": Contract(("TransactionDecided", *OUTAGE), requests=2, is_cleanup=True),
}


class Call(NamedTuple):
    """A call of a client. All durations are seconds.

    Args:
        kind: a key of `CONTRACTS`.
        wait: the call's `wait`; infinity for None.
        retry_timeout, request_timeout: options of the client; infinity for None.
    """

    kind: str
    wait: float
    retry_timeout: float
    request_timeout: float = inf

    @property
    def has_deadline(self) -> bool:
        """Whether `request_timeout` applies."""
        return self.request_timeout != inf and not CONTRACTS[self.kind].is_cleanup

    @property
    def limit(self) -> float:
        """The time within which the call must end."""
        each = self.retry_timeout + (ACQUIRE_GRACE if self.kind == "acquire" else ATTEMPTS)
        contract = CONTRACTS[self.kind]
        if contract.opens_session:
            each *= 2
        if self.has_deadline:
            each = min(each, self.request_timeout)
        return self.wait + contract.requests * each + contract.catch_ups * CATCH_UP

    def broken_promises(self, error: str | None, seconds: float) -> Iterator[str]:
        """Describe what is wrong with the call's exception, raised after `seconds`.

        Args:
            error: name of the exception's class; None if the call has returned.
        """
        allowed = () if self.wait == inf else CONTRACTS[self.kind].raises
        if error is not None and error not in allowed:
            yield f"raises {error}, which is not documented"
        if error == "LockTimeout" and seconds < self.wait * (1 - CLOCK_ERROR) - 0.001:
            yield f"raises LockTimeout after {seconds:.3f} s of its wait of {self.wait:g} s"


class FailureStreaks:
    """Since when each kind of a program's calls has been failing.

    A success of another kind alone ends no streak: watches may be stuck while reads work. But if a
    further node fails after such a success, the next failed call begins a new streak.
    """

    def __init__(self) -> None:
        self._since: dict[str, float] = {}
        self._other_served_at: dict[str, float] = {}  # the first time after the kind's last failure

    def served(self, kind: str, time: float) -> None:
        """Record a call that the cluster has served."""
        self._since.pop(kind, None)
        for failing in self._since:
            self._other_served_at.setdefault(failing, time)

    def failed(self, kind: str, began: float, last_fault: float) -> float:
        """Record a call that has raised one of `OUTAGE`, and return when its streak began."""
        if self._other_served_at.pop(kind, inf) < last_fault:
            self._since[kind] = began
        return self._since.setdefault(kind, began)
