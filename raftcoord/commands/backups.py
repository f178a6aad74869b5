"""The command that records a backup, so that every node knows the age of the last one."""

from collections.abc import Iterable
from typing import ClassVar

from raftcoord.commands.base import Command, Need, Reply

MAY_BACK_UP = Need("admin", "backups")
"""The permission to download and record backups. A rule `read *` must not grant it: a backup also
contains the access rules and the headers of callbacks."""


class RecordBackup(Command, frozen=True, tag="backup.record"):
    """Command to record that a client has stored a backup.

    Args:
        time: Unix time in milliseconds, by the clock of the node that took the request. Cluster
            time would not do: it stands still while all nodes are stopped.
    """

    essential: ClassVar[bool] = True
    time: int

    def needs(self) -> Iterable[Need]:
        return (MAY_BACK_UP,)

    def requested(self) -> "RecordBackup":
        """Return the command without its time, which differs in a retry."""
        return RecordBackup(0)


class BackupRecorded(Reply, frozen=True, tag="backup.recorded"):
    """The recorded Unix time in milliseconds."""

    time: int
