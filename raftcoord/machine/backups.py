"""Time of the last backup. A restored cluster inherits that of the backup before its own."""

from typing import Final

from raftcoord.commands import Envelope
from raftcoord.commands.backups import BackupRecorded, RecordBackup
from raftcoord.machine.resource import Resource, handles
from raftcoord.machine.store.tables import Store

_COUNTER: Final = "backup"


class Backups(Resource):
    """Record of the last backup."""

    def __init__(self, store: Store) -> None:
        self._store = store

    @property
    def last(self) -> int | None:
        """Unix time of the last backup in milliseconds; None if none was recorded."""
        return self._store.counters.get(_COUNTER)

    @handles(RecordBackup)
    def record(self, command: RecordBackup, envelope: Envelope) -> BackupRecorded:
        """Store the time, even an earlier one: the previous time may come from a wrong clock."""
        self._store.set(self._store.counters, _COUNTER, command.time)
        return BackupRecorded(command.time)
