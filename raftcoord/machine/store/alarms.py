"""Record of the bugs that caused a rollback while an entry was applied."""

from raftcoord.machine.store.tables import Record, Store, Table

KEPT = 100


class Alarm(Record, frozen=True):
    """Bug that occurred while an entry was applied.

    Args:
        index: log index of the entry.
        what: the command's tag, or the deadline that expired.
        error: class of the exception. Its message is not stored, as it may differ between nodes.
    """

    index: int
    what: str
    error: str


class Alarms:
    """The last hundred alarms."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.table: Table[int, Alarm] = Table(store, "alarms", int, Alarm, survives_restore=False)

    def raise_alarm(self, alarm: Alarm) -> None:
        """Record an alarm, dropping the oldest if the table is full."""
        number = self._store.next("alarm")
        self._store.put(self.table, number, alarm)
        if self.table.get(number - KEPT) is not None:
            self._store.delete(self.table, number - KEPT)

    def all(self) -> list[Alarm]:
        """Return the alarms, oldest first."""
        return list(self.table.rows.values())
