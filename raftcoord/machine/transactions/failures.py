"""Current failures of the participants that have no callback, such as the steps of a `Saga`.

Such a participant retries by itself, and reports each failure. Its row is the counterpart of a
`Callback`: every worker continues the same backoff, any node can report the problem, and an
operator can make the next attempt due. The history of attempts cannot serve for that, because it is
cut to the latest few and its records are frozen.

A row exists from the first failure of a saga's or TCC transaction's participant until its vote, the
decision, or its acknowledgement.
"""

from msgspec.structs import replace

from raftcoord.commands import COUNTED_FAILURES, Vote
from raftcoord.machine.store.tables import Record, Store, Table
from raftcoord.machine.transactions.attempts import History
from raftcoord.machine.transactions.owners import Owners


class Failure(Record, frozen=True):
    """Consecutive failed attempts of one participant.

    Args:
        decision: the decision that it failed to apply; None for its vote.
        time: cluster time of the last attempt.
        error: error of the last attempt.
        retry_requests: since the last attempt. A flag would not tell a new request from one that a
            worker has followed, if the report of that attempt was lost.
    """

    decision: Vote | None
    attempts: int
    time: int
    error: str
    retry_requests: int = 0


class Failures:
    """The table of reported failures."""

    def __init__(self, store: Store, owners: Owners) -> None:
        self._store = store
        self.table: Table[tuple[int, str], Failure] = Table(
            store,
            "failures",
            tuple[int, str],
            Failure,
            survives_restore="committed",
            cost=owners.participant_cost(220),
        )

    def of(self, number: int, names: list[str]) -> dict[str, Failure]:
        """Return the failures of those participants that have one."""
        rows = self.table.rows
        if not rows:
            return {}
        return {name: row for name in names if (row := rows.get((number, name))) is not None}

    def record(self, number: int, name: str, history: History) -> None:
        """Count the last attempt of a history, which has just failed."""
        if self._store.level < COUNTED_FAILURES:
            return
        last, earlier = history.attempts[-1], self.table.get((number, name))
        if last.decision is None:
            attempts = history.failed_votes
        elif earlier is not None and earlier.decision == last.decision:
            attempts = earlier.attempts + 1
        else:  # the history may have failures from before the upgrade
            attempts = sum(one.decision is not None for one in history.attempts)
        failure = Failure(last.decision, attempts, last.time, last.text)
        self._store.put(self.table, (number, name), failure)

    def retry(self, number: int, names: list[str]) -> None:
        """Make the next attempts of these participants due now."""
        for name, failure in self.of(number, names).items():
            requested = replace(failure, retry_requests=failure.retry_requests + 1)
            self._store.put(self.table, (number, name), requested)

    def drop(self, number: int, names: list[str]) -> None:
        """Delete the failures of these participants."""
        for name in self.of(number, names):
            self._store.delete(self.table, (number, name))
