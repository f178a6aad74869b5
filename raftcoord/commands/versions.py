"""Feature levels: the versions of each command that the log may contain.

The cluster's feature level is part of the replicated state. It starts at 1, and a log entry raises
it once every member supports the new level. A build supports all levels up to its highest, and
preserves the behaviour of each.

A change that an older build would not understand, or would execute differently, needs a new level
and a new version of the command:

    LEVELS = Levels(
        {},                                             # level 1: version 1 of every command
        {                                               # level 2
            "lock.acquire": Change(2, ("permits",)),    # new field
            "lock.release": Change(2),                  # new behaviour: check `envelope.v`
            "lock.steal": Change(1),                    # new command
        },
    )

The default of a new field must preserve the old behaviour. Defaults are not encoded, so the older
version has the same bytes in both builds.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from raftcoord.commands.base import Command


class Change(NamedTuple):
    """Version of a command. Setting any of the new `fields` requires this version."""

    version: int
    fields: tuple[str, ...] = ()


class Levels:
    """Feature levels that a build supports.

    Args:
        *levels: command tag → change, for level 1, 2, …
    """

    def __init__(self, *levels: Mapping[str, Change]) -> None:
        self.steps: Final = levels
        self.highest: Final = len(levels)
        self._changes: dict[str, list[tuple[int, Change]]] = {}
        for level, changes in enumerate(levels, 1):
            for tag, change in changes.items():
                self._changes.setdefault(tag, []).append((level, change))

    def version(self, command: Command, level: int) -> int:
        """Return the version in which to send a command to a cluster at `level`.

        This is the newest version that the level allows, or a newer one if the command's fields
        require it.
        """
        changes = self._of(command)
        if not changes:
            return 1
        allowed = [change.version for since, change in changes if since <= level]
        used = [change.version for _, change in changes if _uses(command, change)]
        return max([1, *allowed, *used])

    def since(self, command: Command, version: int) -> int:
        """Return the first level that allows this version; `highest` + 1 if it is unknown."""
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
"""From this level on, errors are stored without their messages."""
REVOKED: Final = 2
"""From this level on a session knows which of its grants were released by force."""
BATCHED: Final = 2
"""From this level on one entry can hold several commands (`envelope.Batch`)."""
COMPARED: Final = 2
"""From this level on, members compare their state digests, and the digest restarts.

`consensus.rules.levels` has the same constant.
"""
TRACKED: Final = 3
"""From this level on, transactions with `ask` or callbacks keep an unacknowledged abort."""
KEY_BUCKETS: Final = 4
"""From this level on, idempotency keys share their deadlines."""

LEVELS: Final = Levels(
    {},  # level 1: commit 1687404
    {  # level 2: commit 44adf4c
        "ring.put": Change(2, ("if_exists",)),
        "ring.join": Change(2, ("if_exists",)),
        "role.put": Change(2, ("if_exists",)),
        "identity.put": Change(2, ("if_exists",)),
        "batch": Change(1),
    },
    {  # level 3: commit 44adf4c
        "transaction.begin": Change(2, ("ask", "nonce")),
        "transaction.vote": Change(2, ("results",)),
        "transaction.callbacks": Change(2),
        "transaction.dtm-begin": Change(1),
        "transaction.dtm-register": Change(1),
        "transaction.dtm-abort": Change(1),
    },
    {  # level 4: may still grow until a commit with it is named as released
        "backup.record": Change(1),
        "cluster.found": Change(1),
        "ring.join": Change(3, ("if_session",)),
        "ring.leave": Change(2, ("if_session",)),
    },
)
"""The feature levels that this build knows."""
