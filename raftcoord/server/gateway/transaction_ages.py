"""How long transactions have been open, and committed ones waited for.

The state does not say when one was begun or decided, only when its time is over. So this node
remembers when it heard of it; of what was there before, when it began to remember.
"""

from collections.abc import Callable
from itertools import islice

from raftcoord.commands import TransactionState
from raftcoord.machine.machine import Machine
from raftcoord.machine.transactions.table import LISTED

LOOKED_AT = 100
"""Transactions examined per state, oldest first; a stuck one is among them."""
ROOM = 1_000
"""Timestamps kept in addition to those of unfinished transactions."""


class Ages:
    """Time that transactions have spent in their current state, for metrics.

    The replicated state has only deadlines, so this node records when it saw each transaction begin
    or be decided. Older transactions count from the creation of this object.

    Args:
        now: monotonic clock in seconds.
    """

    def __init__(self, machine: Machine, now: Callable[[], float]) -> None:
        self._machine = machine
        self._now = now
        self._began = now()
        self._since: dict[int, float] = {}
        self._limit = ROOM

    def changed(self, key: str) -> None:
        """Record that a transaction has just begun or been decided."""
        self._since[int(key)] = self._now()
        if len(self._since) > self._limit:
            self._forget()

    def longest(self, state: TransactionState) -> float:
        """Return the most seconds that a transaction has been in `state`, or 0 if none is."""
        numbers = islice(self._machine.transactions.listed(state), LOOKED_AT)
        since = min((self._since.get(number, self._began) for number in numbers), default=None)
        return 0.0 if since is None else self._now() - since

    def _forget(self) -> None:
        """Discard the timestamps of finished transactions."""
        table = self._machine.transactions.table
        since, self._since = self._since, {}
        for number, when in since.items():
            record = table.get(number)
            if record is not None and record.state in LISTED:
                self._since[number] = when
        self._limit = 2 * len(self._since) + ROOM
