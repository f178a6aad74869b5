"""Deferred appends: a busy leader sends each entry at once only to the fastest quorum.

Receiving, syncing and acknowledging an append costs a follower about the same for one entry as for
ten. Followers that the quorum does not need therefore get their entries in larger appends, unless a
client waits there. Each period starts with an entry that goes to all followers; those that have not
acknowledged it when it commits are deferred until the period ends. If a member of the quorum fails
meanwhile, commits wait for the rest of the period.

This only delays messages, which a network may do too: no safety rule depends on it.

Source: Moraru, Andersen, Kaminsky: There Is More Consensus in Egalitarian Parliaments (SOSP 2013),
"thrifty" operation.
"""

from collections.abc import Mapping

from raftcoord.consensus.transport.peers import PeerNode


class DeferredAppends:
    """The followers for which a leader defers appends.

    Args:
        period: seconds for which a choice holds.

    Attributes:
        followers: the followers that are deferred now.
        until: end of the period, on the monotonic clock.
    """

    def __init__(self, period: float) -> None:
        self.followers: set[PeerNode] = set()
        self.until = 0.0
        self._period = period
        self._idle: set[PeerNode] = set()
        self._first_to_all = 0

    def allow(self, node: PeerNode) -> None:
        """Let a follower be deferred: its log matches, and no client waits there."""
        self._idle.add(node)

    def exempt(self, node: PeerNode) -> None:
        """Defer nothing for a follower until `allow` is called for it."""
        self._idle.discard(node)
        self.followers.discard(node)

    def committed(
        self,
        commit: int,
        match: Mapping[PeerNode, int],
        next_index: Mapping[PeerNode, int],
        now: float,
    ) -> None:
        """Start a period if none is running: defer the followers that this commit did not need."""
        if not self.followers and commit >= self._first_to_all:
            late = {node for node in match if match[node] < commit < next_index[node]}
            self.followers, self.until = late & self._idle, now + self._period

    def end_period(self, next_index: Mapping[PeerNode, int]) -> None:
        """Send to all followers again, until an entry commits that none of them has been sent."""
        self.followers = set()
        self._first_to_all = max(next_index.values(), default=0)
