"""Delays between retries, and the time limit for retrying."""

from typing import Any, Protocol

from raftcoord.errors import (
    NoLeader,
    NotReady,
    OutcomeUnknown,
    Overloaded,
    RaftcoordError,
    RateLimited,
    rest_wanted,
)

FIRST_PAUSE = 0.01
LONGEST_PAUSE = 0.5
MAX_TIMEOUTS = 4
"""Consecutive requests that may time out."""
PROXY = "proxy"
"""Reason of an OutcomeUnknown if a proxy responded in place of a node."""
TRANSIENT = (NoLeader, Overloaded, RateLimited, NotReady)
"""Errors during a leader election, a restart or overload. The request was not executed."""


class Transport(Protocol):
    """All I/O, time and randomness that the retry logic uses.

    A blocking implementation, such as `raftcoord.simple.server.Server`, never suspends.
    """

    async def request(
        self, method: str, fields: dict[str, Any], conflict: type[RaftcoordError]
    ) -> dict[str, Any]:
        """Send a request and return the fields of the response.

        Args:
            conflict: error to raise for a 409 without a problem type.

        Raises:
            NotReady: nothing was executed.
            OutcomeUnknown: no response arrived.
            RaftcoordError: the node responded with this error.
        """

    async def sleep(self, seconds: float) -> None:
        """Wait for the given number of seconds."""

    def now(self) -> float:
        """Return monotonic time in seconds."""

    def uniform(self, least: float, most: float) -> float:
        """Return a random number between the bounds."""

    def value(self) -> str:
        """Return a new unique string."""


class RetryBudget:
    """Time limit and backoff for a series of failed requests.

    Args:
        seconds: the limit. It is multiplied by `MAX_TIMEOUTS` for unanswered requests, which each
            use their whole timeout, and for rate limits, since that node is reachable.
    """

    def __init__(self, transport: Transport, seconds: float) -> None:
        self._transport = transport
        self._seconds = seconds
        self._since: float | None = None
        self._pause = FIRST_PAUSE

    async def wait_or_raise(self, error: RaftcoordError) -> None:
        """Sleep before the next attempt, or raise `error` if the time limit has passed."""
        now = self._transport.now()
        timed_out = isinstance(error, OutcomeUnknown) and error.fields.get("reason") != PROXY
        limit = self._seconds * (MAX_TIMEOUTS if timed_out or isinstance(error, RateLimited) else 1)
        if self._since is None:
            self._since = now
        elif now - self._since > limit:
            raise error
        wanted = rest_wanted(error)
        if wanted > self._pause:  # jitter spreads out clients that were rejected together
            await self._transport.sleep(wanted * self._transport.uniform(1.0, 2.0))
        else:
            self._pause = await back_off(self._transport, self._pause)

    def reset(self) -> None:
        """Restart the time limit and the backoff after a response."""
        self._since = None
        self._pause = FIRST_PAUSE


async def back_off(transport: Transport, pause: float) -> float:
    """Sleep for about `pause` seconds, with jitter, and return the next pause."""
    await transport.sleep(pause * transport.uniform(0.5, 1.0))
    return min(pause * 1.6, LONGEST_PAUSE)
