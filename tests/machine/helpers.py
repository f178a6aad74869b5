"""Helpers to drive a state machine and check its internal consistency."""

from typing import Any

from raftcoord.commands import AnyCommand, Envelope, encode
from raftcoord.machine import Applied, Machine
from raftcoord.machine.locks.options import WHOLE
from raftcoord.machine.store import snapshot
from raftcoord.machine.store.tables import Table
from raftcoord.machine.transactions.table import selection_of


class Driver:
    """Machine that applies one entry per call, at cluster time `time`."""

    def __init__(self) -> None:
        self.machine = Machine()
        self.time = 0

    def apply(self, payload: bytes) -> Applied:
        return self.machine.apply(self.machine.applied + 1, 1, self.time, payload)

    def send(self, command: AnyCommand) -> Applied:
        """Apply a command under a new request id."""
        seq = self.machine.applied + 1
        return self.apply(encode(Envelope("n1", 1, seq, seq, "", command)))

    def do(self, command: AnyCommand) -> Any:
        """Apply a command and return its reply."""
        return self.send(command).reply

    def tick(self) -> Applied:
        """Apply an entry without a command."""
        return self.apply(b"")


def packed(machine: Machine) -> bytes:
    return b"".join(machine.pack())


def copy_of(machine: Machine) -> Machine:
    copy = Machine()
    copy.restore(machine.pack())
    return copy


def counters_of(machine: Machine) -> dict[str, int]:
    """Return the last token and ids that were issued, as a snapshot records them."""
    contents = snapshot.Contents((), lambda head: None)
    next(contents.read(machine.pack()))
    return contents.head.counters


def tables_of(machine: Machine) -> tuple[Table[Any, Any], ...]:
    """Return all tables in the order of a snapshot, including the empty ones that it omits."""
    return machine._tables()


def check_indexes(machine: Machine) -> None:
    """Check that every index matches the tables."""
    copy = copy_of(machine)
    assert copy.sessions.holdings == machine.sessions.holdings
    assert copy.locks.queues._places == machine.locks.queues._places
    assert copy.rings._members_by_ring == machine.rings._members_by_ring
    for index in ("filled", "known"):
        assert getattr(copy.rings.handoff, index) == getattr(machine.rings.handoff, index)
    sizes = {name: size for name, size in machine.dedup._sizes.items() if size}
    assert copy.dedup._sizes == sizes
    for index in ("_numbers", "_attempts", "_counts"):
        assert getattr(copy.idempotency_keys, index) == getattr(machine.idempotency_keys, index)
    assert copy.idempotency_keys._size() == machine.idempotency_keys._size()
    assert copy.next_deadline() == machine.next_deadline()
    for name, account in machine._store.accounts.items():
        recounted = copy._store.accounts[name]
        assert (account.bytes, account.by_owner) == (recounted.bytes, recounted.by_owner), name
        assert account.by_identity == recounted.by_identity, name
    assert machine._store.by_identity() == copy._store.by_identity()
    deadlines = machine._deadlines
    found = {id(entry) for entry in deadlines.heap + deadlines._former}
    assert all(id(entry) in found for entry in deadlines.armed.values())
    for table in tables_of(machine):
        assert None not in table.rows.values()
        if table.order is not None:
            assert list(table.order.after(None)) == sorted(table.rows)
    for listed, index in machine.transactions.stored.lists.items():
        there = {
            n for n, row in machine.transactions.table.rows.items() if selection_of(row) == listed
        }
        assert set(index.rows) == there
        assert index.order is not None
        assert list(index.order.after(None)) == sorted(there)
    stored, rebuilt = machine.transactions.stored, copy.transactions.stored
    assert set(rebuilt.with_parts_after(None)) <= set(stored.with_parts_after(None))
    assert set(stored.with_parts_after(None)) <= set(stored.lists["committed"].rows)
    assert rebuilt.windows.weights == stored.windows.weights
    assert all(map(machine.runs.unfinished, stored.windows.table.rows))
    assert copy.transactions.progress.bytes == machine.transactions.progress.bytes
    assert copy.transactions.bytes == machine.transactions.bytes
    assert copy.transactions.remembered.size == machine.transactions.remembered.size
    assert copy.transactions.stored.keys == machine.transactions.stored.keys
    for number, name in machine.transactions.callbacks.table.rows:
        participants = machine.transactions.table.rows[number].participants
        assert [item.acked for item in participants if item.name == name] == [False]
    for (number, name), failure in machine.transactions.callbacks.failures.table.rows.items():
        record = machine.transactions.table.rows[number]
        (participant,) = [item for item in record.participants if item.name == name]
        assert not participant.acked
        assert failure.decision is not None or (record.decision, participant.vote) == (None, None)
    for number, paused in machine.transactions.callbacks.pauses.table.rows.items():
        record = machine.runs.unfinished(number)
        assert record is not None
        assert record.decision == paused.decision
        pending = [one.name for one in record.participants if not one.acked]
        assert paused.ends.keys() <= set(pending if record.decision else record.missing())
    locks, grants = machine.locks, machine.locks.grants
    assert copy.locks.grants._several == grants._several
    assert copy.locks.grants._tokens == grants._tokens
    assert copy.locks.grants.held == grants.held
    assert copy.locks.queues.waits == locks.queues.waits
    taken: dict[str, int] = {}
    for token, grant in grants.table.items():
        taken[grant.name] = taken.get(grant.name, 0) + grant.options.permits
        alone = grant.options.permits == WHOLE
        assert locks.table.rows[grant.name].token == (token if alone else 0)
    for name, lock in locks.table.rows.items():
        assert lock.taken == taken.get(name, 0) <= lock.limit
    bundles = {waiter.bundle for waiter in locks.queues.waiters.rows.values()} - {0}
    assert bundles >= set(locks.queues.bundles.rows)  # some may be half collected
    waiting = sum(lock.waiting for lock in locks.table.rows.values())
    assert waiting == len(locks.queues.waiters)
