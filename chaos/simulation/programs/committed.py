"""The state after the newest entry that any member has applied."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import msgspec

from chaos.simulation.observer import AppliedEntry, Observer
from raftcoord.commands.locks import ELECTION_PREFIX
from raftcoord.hashring.partitions import PartitionId, partition_ids

if TYPE_CHECKING:
    from raftcoord.machine.locks.grants import Grant
    from raftcoord.machine.locks.queue import Waiter
    from raftcoord.machine.machine import Machine


class Committed(Observer):
    """A copy of the cluster's small state, which outlasts the death of all members.

    Attributes:
        grants: the live grants by token.
        forced_at: token → time at which an operator released it.
        lock_tokens: the token of each grant of a lock so far, with its time.
        keys: key → JSON value.
        members: ring member → session.
        partitions: ring → its partitions, if it has any.
        sessions: the ids of the sessions that have not ended.
        decisions: transaction → decision, or None while it is open.
        unfinished: the keys of the sagas that still need a step or an undo.
        listeners: called after each entry.
    """

    def __init__(self) -> None:
        self.grants: dict[int, Grant] = {}
        self.waiters: list[Waiter] = []
        self.forced_at: dict[int, float] = {}
        self.lock_tokens: list[tuple[float, int]] = []
        self.keys: dict[str, object] = {}
        self.members: dict[str, int | None] = {}
        self.partitions: dict[str, Sequence[PartitionId]] = {}
        self.sessions: set[int] = set()
        self.decisions: dict[int, str | None] = {}
        self.unfinished: set[str] = set()
        self.listeners: list[Callable[[], None]] = []
        self._index = 0

    def applied(self, entry: AppliedEntry) -> None:
        if entry.index <= self._index:
            return
        self._index = entry.index
        time, machine = entry.time, entry.machine
        for kind, name, data in entry.result.events:
            if kind == "lock.granted" and not name.startswith(ELECTION_PREFIX):
                self.lock_tokens.append((time, data.reply.token))
            elif kind == "lock.released" and data.reason == "forced":
                self.forced_at[data.token] = time
            elif kind.startswith("transaction."):
                self._copy_transaction(int(name), machine)
        grants, rows = machine.locks.grants, machine.key_store.table.items()
        self.grants = {token: it for token in grants.table.rows if (it := grants.live(token))}
        self.waiters = list(machine.locks.queues.waiters.rows.values())
        self.keys = {key.decode(): msgspec.json.decode(entry.value) for key, entry in rows}
        self.members = {name: it.session for (_, name), it in machine.rings.members.items()}
        layouts = machine.rings.layouts.current.items()
        self.partitions = {ring: partition_ids(it.partitions) for ring, it in layouts}
        self.sessions = set(machine.sessions.table.rows)
        for listener in self.listeners:
            listener()

    def _copy_transaction(self, number: int, machine: Machine) -> None:
        if (record := machine.transactions.stored.get(number)) is not None:
            self.decisions[number] = record.decision
            if record.key is not None:
                is_over = record.state == "finished"
                (self.unfinished.discard if is_over else self.unfinished.add)(record.key)
