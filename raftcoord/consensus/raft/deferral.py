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

from operator import attrgetter

from raftcoord.consensus.raft.core import Core
from raftcoord.consensus.raft.progress import DEFERRABLE, DEFERRED

_pace = attrgetter("pace")


class DeferredAppends:
    """The periods for which a leader defers appends. `Progress.pace` marks the followers.

    Attributes:
        until: end of the period, on the monotonic clock.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self.until = 0.0
        self._first_to_all = 0

    def is_active(self) -> bool:
        """Return whether any follower is deferred."""
        return DEFERRED in map(_pace, self._core.followers.values())

    def committed(self) -> None:
        """Start a period if none is running: defer the followers that the commit did not need."""
        core = self._core
        if core.commit >= self._first_to_all and not self.is_active():
            self.until = core.now() + core.settings.deferral
            for follower in core.followers.values():
                is_late = follower.match_index < core.commit < follower.next_index
                if is_late and follower.pace == DEFERRABLE:
                    follower.defer()

    def end_period(self) -> None:
        """Send to all followers again, until an entry commits that none of them has been sent."""
        followers = self._core.followers.values()
        for follower in followers:
            if follower.pace == DEFERRED:
                follower.pace = DEFERRABLE
        self._first_to_all = max((follower.next_index for follower in followers), default=0)
