"""Feature levels: numbers that determine which entries the log may contain.

The log's level is part of the replicated state. Each member states its highest supported level in
the handshake, and the log's level rises once all members support a higher one. So a member can
apply every entry unless it was downgraded, in which case its peers order it to stop.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from raftcoord.errors import NodeTooOld

COMPARED = 2
"""Lowest feature level at which members compare state digests. Below it, a member's build may store
error messages in the state, and different wording would look like divergence.
"""
VOTE_WITH_LOG_END = 6
"""Lowest supported level of the builds whose votes repeat the end of the candidate's log."""


@dataclass(frozen=True)
class Features:
    """The state machine's support for feature levels.

    Attributes:
        known: highest level that this build can apply.
        needed: returns the level that a payload requires.
        raising: builds the command that raises the log's level.
    """

    known: int
    needed: Callable[[bytes], int]
    raising: Callable[[int], bytes]

    def check(self, what: str, level: int) -> None:
        """Raise NodeTooOld if this build does not support `level`."""
        if level > self.known:
            raise NodeTooOld.at(what, level, self.known)


def common_level(known: Iterable[int | None]) -> int:
    """Return the highest level that all members support, or 0 if any level is unknown (None)."""
    return min((level or 0 for level in known), default=0)


ANNOUNCES_VERSION = 9
"""Feature level of the first build that tells its peers its version."""
_FORMER_VERSIONS = {1: "0.1.0", 3: "0.1.0", 4: "0.2.0", 6: "0.5.0", 7: "0.6.0", 8: "0.7.0"}


def former_version(level: int | None) -> str | None:
    """Return the release before 0.8.0 that supports up to `level`, if exactly one does."""
    return _FORMER_VERSIONS.get(level or 0)
