"""The Raft term that renewals report, which saves the status requests of an idle client.

A term has one leader (Raft §5.2). While renewals succeed in the term in which a node led, it still
leads. Without them, the client asks for the status.
"""

import asyncio
import math
from typing import Final

from raftcoord.client.runtime import jitter
from raftcoord.client.runtime.clock import now

LEADER_CHECK_INTERVAL: Final = 10.0
"""Seconds between checks for a new leader. A request to a follower takes an extra hop."""


class ReportedTerm:
    """The term of a client's latest renewal. Its connections in all threads share it."""

    def __init__(self) -> None:
        self._latest = (-math.inf, 0)  # the time and the term, replaced together

    def report(self, term: int) -> None:
        """Record the term in the response to a renewal."""
        self._latest = (now(), term)

    async def confirms(self, term: int | None) -> bool:
        """Wait for the next check of the leader, and return whether a renewal has done its work.

        Args:
            term: the term in which the connection's node has led; None if it has not.
        """
        began, interval = now(), LEADER_CHECK_INTERVAL * jitter.uniform(0.8, 1.2)
        # A report is older than a status would be, so it is read three times as often.
        for _ in range(3):
            await asyncio.sleep(interval / 3)
            reported_at, reported = self._latest
            if term is not None and reported_at > began:
                return reported == term
        return False
