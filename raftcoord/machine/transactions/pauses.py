"""Pauses: functions of a run that are due again later, although they have not failed.

A step pauses while it waits for a signal, and an undo until it is called for the second time. The
row outlasts the pause, until the participant's vote, the decision, or its acknowledgement. That is
how a worker tells a second undo from the first, even after it has failed.

The state machine has no timer for a pause. Nodes read its end when they schedule the run.
"""

from collections.abc import Container, Mapping
from typing import Final

from raftcoord.commands import Vote
from raftcoord.machine.store.tables import Record, Store, Table
from raftcoord.machine.transactions.owners import Owners

NO_PAUSES: Final[Mapping[str, int]] = {}


class Paused(Record, frozen=True):
    """The pauses of one run.

    Args:
        decision: the decision that the participants apply; None for a vote.
        ends: participant → cluster time at which it is due.
    """

    decision: Vote | None
    ends: dict[str, int]


class Pauses:
    """The table of pauses, by the id of their run."""

    def __init__(self, store: Store, owners: Owners) -> None:
        self._store = store
        self.table: Table[int, Paused] = Table(
            store,
            "pauses",
            int,
            Paused,
            survives_restore="committed",
            cost=owners.cost(300, extra=lambda paused: 100 * len(paused.ends)),
        )

    def of(self, number: int, decision: Vote | None) -> Mapping[str, int]:
        """Return `Paused.ends`. A timeout shows as a decision before it deletes a step's pause."""
        paused = self.table.rows.get(number)
        return NO_PAUSES if paused is None or paused.decision != decision else paused.ends

    def put(self, number: int, name: str, decision: Vote | None, end: int) -> None:
        """Set the end of a participant's pause."""
        ends = {**self.of(number, decision), name: end}
        self._store.put(self.table, number, Paused(decision, ends))

    def drop(self, number: int, names: Container[str]) -> None:
        """Delete the pauses of these participants."""
        if (paused := self.table.rows.get(number)) is None:
            return
        ends = {name: end for name, end in paused.ends.items() if name not in names}
        if not ends:
            self._store.delete(self.table, number)
            if paused.decision is None:
                self._store.emit("transaction.resumed", str(number), None)
        elif len(ends) < len(paused.ends):
            self._store.put(self.table, number, Paused(paused.decision, ends))
