"""Feature levels: which entries the log may contain, as plain numbers.

The log's level is part of the machine's state. It rises when every member can apply what the next
one brings: each says in its handshake how far it knows them. So no member ever meets an entry that
it cannot apply, unless it was replaced by an older build; that one is told, and stops.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from raftcoord.errors import NodeTooOld

COMPARED = 2
"""The level of the log from which on members compare the digests of their states. Below it a member
may be of a build that stores sentences, and would take another wording for damage."""


@dataclass(frozen=True)
class Features:
    """What the machine's commands tell of themselves.

    known: the highest level that this build can apply. needed: the one that a payload needs.
    raising: makes the command that raises the log's level.
    """

    known: int
    needed: Callable[[bytes], int]
    raising: Callable[[int], bytes]

    def check(self, what: str, level: int) -> None:
        """Raise NodeTooOld where this build does not know the level."""
        if level > self.known:
            raise NodeTooOld.at(what, level, self.known)


def common_level(known: Iterable[int | None]) -> int:
    """The highest level that all members know; 0 where one has not said so (None)."""
    return min((level or 0 for level in known), default=0)
