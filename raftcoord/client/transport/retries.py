"""Retries: backoff, classification of failures, and the idempotency keys that make them safe."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from raftcoord.client.runtime import jitter
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.stream import (
    NoResponse,
)
from raftcoord.errors import (
    ClusterError,
    InternalError,
    LimitReached,
    NoLeader,
    NotReady,
    OutcomeUnknown,
    Overloaded,
    RaftcoordError,
    UpgradeUnfinished,
    rest_wanted,
)

MIN_DELAY, MAX_DELAY = 0.02, 1.0
"""Bounds of the delay between attempts, in seconds."""


class WaitInterrupted(Exception):
    """Raised in place of a retry of a write that has a `wait`. Nothing was executed.

    The caller repeats the request, because only it can shorten the wait to the time that is left.

    Attributes:
        failure: the error to raise if the caller gives up; None if it can go on in any case, as
            when the client has a new credential.
    """

    def __init__(self, failure: RaftcoordError | None) -> None:
        super().__init__(failure)
        self.failure = failure


class Backoff:
    """Exponential backoff with jitter, up to a delay of `longest` seconds."""

    def __init__(self, longest: float | None = None) -> None:
        self._longest = longest or MAX_DELAY
        self._next = MIN_DELAY

    async def sleep(self, until: float, wanted: float = 0.0) -> None:
        """Sleep before the next attempt; see `next_delay`."""
        await asyncio.sleep(self.next_delay(until, wanted))

    def next_delay(self, until: float, wanted: float = 0.0) -> float:
        """Return the seconds to sleep before the next attempt.

        Args:
            until: latest time to wake up (`clock.now`).
            wanted: delay requested by a node, in seconds. Jitter keeps clients that were rejected
                together from retrying together.
        """
        seconds = max(self._next * jitter.uniform(0.5, 1.0), wanted * jitter.uniform(1.0, 2.0))
        self._next = min(self._next * 2, self._longest)
        return min(seconds, max(until - now(), 0.0))


def requested_delay(failure: Exception) -> float:
    """Return the seconds that a node or a proxy wants the client to wait before a retry."""
    if isinstance(failure, NoResponse):
        return failure.retry_after
    return rest_wanted(failure) if isinstance(failure, RaftcoordError) else 0.0


def is_permanent(failure: Exception) -> bool:
    """Return whether a node would reject another connection attempt in the same way."""
    return isinstance(failure, RaftcoordError) and not isinstance(
        failure, ClusterError | LimitReached
    )


def is_transient(failure: RaftcoordError) -> bool:
    """Return whether a retry may succeed soon."""
    return isinstance(failure, ClusterError | OutcomeUnknown) and not isinstance(
        failure, InternalError | UpgradeUnfinished
    )


def is_node_specific(failure: RaftcoordError) -> bool:
    """Return whether the failure is specific to this node, so that another node may succeed."""
    if isinstance(failure, NotReady):
        return failure.fields.get("reason") != "not-now"
    if isinstance(failure, Overloaded):
        return failure.fields.get("reason") == "connections"
    # A node that cannot store or receive entries learns the outcome of no command.
    return isinstance(failure, NoLeader | OutcomeUnknown)


LANE_PREFIX: Final = "raftcoord-lane:"
"""Marks a key that the cluster can free early; see `raftcoord.machine.requests.lanes`."""


class KeyLanes:
    """Source of idempotency keys. It has one lane for each request that was ever concurrent."""

    def __init__(self) -> None:
        self._next: list[str] = []

    def take(self) -> str:
        """Return an unused key. Pass it to `retire` after its last use."""
        return self._next.pop() if self._next else f"{LANE_PREFIX}{jitter.token_hex(12)}:1"

    def retire(self, key: str) -> None:
        """Allow the key's successor to be used. The cluster then rejects this key."""
        lane, _, number = key.rpartition(":")
        self._next.append(f"{lane}:{int(number) + 1}")

    @contextmanager
    def key(self) -> Iterator[str]:
        """Provide an unused key for the duration of the block."""
        key = self.take()
        try:
            yield key
        finally:
            self.retire(key)
