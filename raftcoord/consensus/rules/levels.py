"""Feature levels: numbers that determine which entries the log may contain.

The log's level is part of the replicated state. Each member states its highest supported level in
the handshake, and the log's level rises once all members support a higher one. So a member can
apply every entry unless it was downgraded, in which case its peers order it to stop.

A build mixes only with the previous release, whose level is `Features.lowest`. It refuses an older
peer in the handshake, and does not order it to stop: that peer may be part of a serving majority.
"""

from collections.abc import Callable
from dataclasses import dataclass

from raftcoord.errors import NodeTooOld

COMPARED = 2
"""Lowest feature level at which members compare state digests. Below it, the state has error
messages, which the releases worded differently.
"""


@dataclass(frozen=True)
class Features:
    """The state machine's support for feature levels.

    Attributes:
        lowest: level that a peer must support, and to which a leader raises a lower log at once.
        known: highest level that this build can apply.
        needed: returns the level that a payload requires.
        raising: builds the command that raises the log's level.
    """

    lowest: int
    known: int
    needed: Callable[[bytes], int]
    raising: Callable[[int], bytes]

    def check(self, what: str, level: int) -> None:
        """Raise NodeTooOld if this build does not support `level`."""
        if level > self.known:
            raise NodeTooOld.at(what, level, self.known)
