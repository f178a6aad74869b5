"""Random native and dtm transactions survive snapshots and restores, and leave nothing behind."""

from random import Random
from typing import get_args

import pytest

from raftcoord import commands as c
from raftcoord.commands import TransactionBounds
from raftcoord.commands.cluster import RaiseLevel
from raftcoord.machine import Applied, Machine, execution
from raftcoord.machine.successor import Successor
from raftcoord.machine.transactions import listing
from raftcoord.machine.transactions.table import Selection
from tests.machine.helpers import Driver, check_indexes, copy_of, packed
from tests.machine.resources.tracked_helpers import (
    random_command,
)


class Replicas(Driver):
    """Machine that replays the whole log, and a second one that starts from its snapshots."""

    def __init__(self, level: int = c.TRACKED) -> None:
        super().__init__()
        self.restored = copy_of(self.machine)
        self.send(RaiseLevel(level))

    def send(self, command: c.AnyCommand) -> Applied:
        seq, version = self.machine.applied + 1, c.LEVELS.version(command, self.machine.level)
        identity = ("", "shop", "bank")[seq % 3]
        return self.apply(c.encode(c.Envelope("n1", 1, seq, seq, identity, command, version)))

    def apply(self, payload: bytes) -> Applied:
        applied = super().apply(payload)
        other = self.restored.apply(self.machine.applied, 1, self.time, payload)
        assert not self.machine.alarms, applied
        assert (repr(other.reply), other.events) == (repr(applied.reply), applied.events)
        assert self.restored.digest() == self.machine.digest()
        return applied

    def check(self) -> None:
        """Compare the replicas, run every listing, and install a new snapshot."""
        assert packed(self.restored) == packed(self.machine)
        check_indexes(self.machine)
        assert shares(copy_of(self.machine)) == shares(self.machine)
        for state in get_args(Selection):
            page = listing.page(self.machine.transactions, state)
            assert listing.page(self.restored.transactions, state) == page
        self.restored = copy_of(self.machine)

    def restore_backup(self) -> None:
        successor = Successor()
        successor.restore(self.machine.pack())
        self.machine.restore(successor.found_cluster("former"))
        self.restored = copy_of(self.machine)

    def advance(self, milliseconds: int) -> None:
        """Advance the time and run all expiries."""
        self.time += milliseconds
        while (deadline := self.machine.next_deadline()) is not None and deadline <= self.time:
            self.tick()


def shares(machine: Machine) -> dict[str, int]:
    return machine._store.account("transactions").by_owner


def drain(replicas: Replicas) -> None:
    """Finish every transaction. A callback is acknowledged only if the leader would send it."""
    transactions = replicas.machine.transactions
    replicas.advance(60_000)
    for number, record in list(transactions.table.rows.items()):
        replicas.send(c.RollbackTransaction(number))
        if transactions.options(number).headers:  # its undos wait for steps without a callback
            called = transactions.callbacks.pending(number, record.names())
            for name in sorted(set(record.names()).difference(called)):
                replicas.send(c.AcknowledgeTransaction(number, name))
        while active := transactions.active(number):
            reply = replicas.do(c.AcknowledgeTransaction(number, active[0]))
            assert isinstance(reply, c.TransactionAnswer)
        assert not transactions.callbacks.pending(number, record.names())
        if transactions.progress.plans.get(number) is None:
            for name in record.names():
                replicas.send(c.AcknowledgeTransaction(number, name))
    for number in list(transactions.lost.rows):
        replicas.send(c.ForgetTransaction(number))
    replicas.advance(2 * TransactionBounds.RETENTION)


@pytest.mark.parametrize("seed", [0, 3, 5, 6, 9, 12, 13])
def test_random_transactions_drain(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    if seed & 1:  # commands then meet records that have expired but are not collected
        monkeypatch.setattr(execution, "EXPIRIES_PER_ENTRY", 1)
    if seed & 2:
        monkeypatch.setattr(TransactionBounds, "TRACKED_BYTES", 40_000)
    random, replicas = Random(seed), Replicas()
    for step in range(300):
        replicas.time += random.choices(
            (10, 1_500, 40_000, TransactionBounds.RETENTION), (90, 6, 2, 2)
        )[0]
        replicas.send(random_command(random, replicas))
        if step == 40 and seed & 8:
            replicas.send(RaiseLevel(c.STEP_DETAILS))
        if step % 30 == 0:
            replicas.check()
        if step == 200 and seed & 4:
            replicas.restore_backup()
    drain(replicas)
    replicas.check()
    transactions = replicas.machine.transactions
    tables = replicas.machine._tables()
    left = {table.name for table in tables if table.account.name == "transactions" and len(table)}
    assert left <= {"transactions", "transaction-owners", "lost"}
    assert transactions.stored.owners.table.rows.keys() <= transactions.table.rows.keys()
    assert all(record.mark for record in transactions.table.rows.values()), "markers are permanent"
    assert (transactions.count_of("lost"), transactions.progress.bytes) == (0, 0)


def test_a_lost_transaction_keeps_a_key_that_an_expired_record_also_has() -> None:
    replicas = Replicas()
    for number in range(2 * execution.EXPIRIES_PER_ENTRY):
        key = f"order/{number}"
        replicas.do(c.BeginTransaction(("a",), 1, votes={"a": "abort"}, retention=1, key=key))
    replicas.time = 5_000
    saga = c.BeginTransaction(("a",), 60_000, key=key, ask="in_order")
    assert replicas.do(saga).state == "open"
    replicas.restore_backup()
    replicas.advance(0)
    assert replicas.do(saga).slug == "outcome-lost"
