"""Which commands the log may contain: the versions of each, by feature level.

The cluster's feature level is one number. It is part of the replicated state, begins at 1, and is
raised by an entry of the log once every member has said that it can. A build knows all levels up to
its highest, and goes on to do what is below it as it was done there.

A change that an older build would not understand, or would carry out differently, is a new level
here, with a new version of the command:

    LEVELS = Levels(
        {},                                             # level 1: each command's version 1
        {                                               # level 2
            "lock.acquire": Change(2, ("permits",)),    # has a new field
            "lock.release": Change(2),                  # does something else: ask `envelope.v`
            "lock.steal": Change(1),                    # is new
        },
    )

A new field has a default, under which the command does what it did before. The default is not
written, so the older version has the same bytes in both builds.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from raftcoord.commands.base import Command


class Change(NamedTuple):
    """A version of a command. fields: what it brought; whoever sets one needs this version."""

    version: int
    fields: tuple[str, ...] = ()


class Levels:
    """All levels that a build knows.

    Args:
        *levels: command's tag → its change, for level 1, 2, …
    """

    def __init__(self, *levels: Mapping[str, Change]) -> None:
        self.steps: Final = levels
        self.highest: Final = len(levels)
        self._changes: dict[str, list[tuple[int, Change]]] = {}
        for level, changes in enumerate(levels, 1):
            for tag, change in changes.items():
                self._changes.setdefault(tag, []).append((level, change))

    def version(self, command: Command, level: int) -> int:
        """The version to send a command in, to a cluster of this level: the newest that may be in
        its log, or the one that the command needs for what it says."""
        changes = self._of(command)
        if not changes:
            return 1
        allowed = [change.version for since, change in changes if since <= level]
        used = [change.version for _, change in changes if _uses(command, change)]
        return max([1, *allowed, *used])

    def since(self, command: Command, version: int) -> int:
        """The level from which on the log may contain this version of the command; one above the
        highest where this build does not know it."""
        for level, change in self._of(command):
            if change.version == version:
                return level
        return 1 if version == 1 else self.highest + 1

    def _of(self, command: Command) -> Sequence[tuple[int, Change]]:
        if not self._changes:
            return ()
        return self._changes.get(str(command.__struct_config__.tag), ())


def _uses(command: Command, change: Change) -> bool:
    names, defaults = command.__struct_fields__, command.__struct_defaults__
    first = len(names) - len(defaults)
    return any(
        getattr(command, name) != defaults[names.index(name) - first] for name in change.fields
    )


SLUGS_ONLY: Final = 2
"""From this level on refusals are stored without their sentences."""
REVOKED: Final = 2
"""From this level on a session knows which of its grants were released by force."""
BATCHED: Final = 2
"""From this level on one entry can hold several commands (`envelope.Batch`)."""
COMPARED: Final = 2
"""From this level on members compare the digests of their states; `consensus.rules.levels` says so too.
The digest starts anew there."""

LEVELS: Final = Levels(
    {},  # level 1: commit 1687404
    {  # level 2: may still grow until a commit with it is named as released
        "ring.put": Change(2, ("if_exists",)),
        "ring.join": Change(2, ("if_exists",)),
        "role.put": Change(2, ("if_exists",)),
        "identity.put": Change(2, ("if_exists",)),
        "batch": Change(1),
    },
)
"""The feature levels that this build knows."""
