"""Properties of random logs, checked against the reference model and against restored copies."""

from random import Random
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raftcoord.machine import Machine, execution
from raftcoord.machine.locks.options import WHOLE
from raftcoord.machine.store.tables import Store
from tests.machine.judge import Judge
from tests.machine.logs import Entry, LogMaker, make

LOGS = st.randoms(use_true_random=False)
LENGTH = 120


def packed(machine: Machine) -> bytes:
    return b"".join(machine.pack())


def copy_of(machine: Machine) -> Machine:
    copy = Machine()
    copy.restore(machine.pack())
    return copy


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
        assert getattr(copy.keys, index) == getattr(machine.keys, index)
    assert copy.keys._size() == machine.keys._size()
    assert copy.next_deadline() == machine.next_deadline()
    deadlines = machine._deadlines
    found = {id(entry) for entry in deadlines.heap + deadlines._former}
    assert all(id(entry) in found for entry in deadlines.armed.values())
    for table in machine._tables():
        assert None not in table.rows.values()
        if table.order is not None:
            assert list(table.order.after(None)) == sorted(table.rows)
    for listed, index in machine.transactions._all.lists.items():
        there = {n for n, row in machine.transactions.table.rows.items() if row.state == listed}
        assert set(index.rows) == there
        assert index.order is not None
        assert list(index.order.after(None)) == sorted(there)
    assert copy.transactions._all.keys == machine.transactions._all.keys
    for number, name in machine.transactions.callbacks.table.rows:
        participants = machine.transactions.table.rows[number].participants
        assert [item.acked for item in participants if item.name == name] == [False]
    locks, grants = machine.locks, machine.locks.grants
    assert copy.locks.grants._several == grants._several
    assert copy.locks.grants._tokens == grants._tokens
    assert copy.locks.grants.held == grants.held
    assert copy.locks.queues.waits == locks.queues.waits
    taken: dict[str, int] = {}
    for token, grant in grants.table.items():
        taken[grant.name] = taken.get(grant.name, 0) + grant.terms.permits
        alone = grant.terms.permits == WHOLE
        assert locks.table.rows[grant.name].token == (token if alone else 0)
    for name, lock in locks.table.rows.items():
        assert lock.taken == taken.get(name, 0) <= lock.limit
    bundles = {waiter.bundle for waiter in locks.queues.waiters.rows.values()} - {0}
    assert bundles >= set(locks.queues.bundles.rows)  # some may be half collected
    waiting = sum(lock.waiting for lock in locks.table.rows.values())
    assert waiting == len(locks.queues.waiters)


def judged(random: Random, length: int, expiries: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(execution, "EXPIRIES_PER_ENTRY", expiries)
        machine, judge = Machine(), Judge()
        maker = LogMaker(random, machine)
        for _ in range(length):
            entry = maker.entry()
            judge.see(machine.apply(*entry), entry[2], machine.clock)
            due = machine.next_deadline()
            if due is None or due > machine.clock:
                judge.nothing_late()
        check_indexes(machine)


EXPIRIES = pytest.mark.parametrize("expiries", [256, 1], ids=["all due", "one due an entry"])


@EXPIRIES
@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(random=LOGS)
def test_rules_hold_in_any_log(expiries: int, random: Random) -> None:
    judged(random, LENGTH, expiries)


@EXPIRIES
@pytest.mark.parametrize("seed", range(30))
def test_rules_hold_in_long_logs(expiries: int, seed: int) -> None:
    judged(Random(seed), 400, expiries)


@settings(max_examples=25, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(random=LOGS, at=st.integers(0, LENGTH - 1))
def test_a_restored_machine_goes_on_alike(random: Random, at: int) -> None:
    machine = Machine()
    copy: Machine | None = None
    maker = LogMaker(random, machine)
    for number in range(LENGTH):
        if number == at:
            copy = copy_of(machine)
            assert packed(copy) == packed(machine)
        entry = maker.entry()
        applied = machine.apply(*entry)
        if copy is not None:
            assert copy.apply(*entry) == applied
    assert copy is not None
    assert packed(copy) == packed(machine)
    assert copy.digest() == machine.digest()


class FaultError(Exception):
    """Injected bug."""


def apply_with_fault(machine: Machine, entry: Entry, after: int) -> int:
    """Apply an entry with a fault after `after` changes. Return the number of changes attempted."""
    store = machine._store
    seen = 0

    def counting(method: Any) -> Any:
        def call(*arguments: Any) -> None:
            nonlocal seen
            if seen == after:
                seen += 1
                raise FaultError
            seen += 1
            method(*arguments)

        return call

    def faulty(handler: Any) -> Any:
        def run(*arguments: Any) -> Any:
            changing = {name: counting(getattr(store, name)) for name in CHANGING}
            for name, method in changing.items():
                setattr(store, name, method)
            try:
                if after == 0:
                    raise FaultError
                return handler(*arguments)
            finally:
                for name in CHANGING:
                    delattr(store, name)

        return run

    handlers = dict(machine._handlers)
    machine._handlers.update({kind: faulty(handler) for kind, handler in handlers.items()})
    machine.apply(*entry)
    machine._handlers.update(handlers)
    return seen


CHANGING = ("put", "delete", "set", "unset", "emit")


@settings(max_examples=25, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(random=LOGS)
def test_an_undone_command_leaves_nothing(random: Random) -> None:
    """A fault after any number of changes gives the same state as a fault before the first."""
    machine = Machine()
    maker = LogMaker(random, machine)
    for number in range(60):
        entry = maker.entry()
        if number % 6 == 5:
            before_any, later = copy_of(machine), copy_of(machine)
            apply_with_fault(before_any, entry, 0)
            after = random.randrange(1, 14)
            if apply_with_fault(later, entry, after) > after:
                assert packed(later) == packed(before_any)
                assert later.next_deadline() == before_any.next_deadline()
                check_indexes(later)
                machine = later
                maker._machine = machine
                continue
        machine.apply(*entry)
    machine.apply(1_000, 1, 10**9, b"")
    check_indexes(machine)


@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(random=LOGS)
def test_a_failed_expiry_leaves_nothing_but_its_alarm(random: Random) -> None:
    """An expiry that fails after any number of changes is rolled back."""
    machine = Machine()
    maker = LogMaker(random, machine)
    for _ in range(50):
        machine.apply(*maker.entry())
    due = machine.next_deadline()
    if due is None:
        return
    before_any, later = copy_of(machine), copy_of(machine)
    for copy, after in ((before_any, 0), (later, random.randrange(1, 9))):
        _fail_one_expiry(copy, after)
        copy.apply(maker._index + 1, 1, max(due, copy.clock), b"")
    if later.alarms[-1:] == before_any.alarms[-1:]:
        assert packed(later) == packed(before_any)
    check_indexes(later)


def _fail_one_expiry(machine: Machine, after: int) -> None:
    store, handlers = machine._store, dict(machine._executor._due)

    def faulty(handler: Any) -> Any:
        def run(which: Any) -> None:
            machine._executor._due.update(handlers)
            if after == 0:
                raise FaultError
            mark = store.savepoint()
            handler(which)
            if store.changed_since(mark) >= after:
                raise FaultError

        return run

    machine._executor._due.update({kind: faulty(handler) for kind, handler in handlers.items()})


@pytest.mark.parametrize("seed", [1, 2])
def test_out_of_memory_changes_nothing(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """A MemoryError rolls back the whole entry, including the clock and the expiries."""
    log = make(seed, 150)
    machine = Machine()
    put, room = Store.put, [10**9]

    def scarce(store: Store, *arguments: Any) -> None:
        room[0] -= 1
        if room[0] < 0:
            raise MemoryError
        put(store, *arguments)

    monkeypatch.setattr(Store, "put", scarce)
    failures = 0
    for number, entry in enumerate(log):
        before, events = packed(machine), None
        room[0] = number % 5
        try:
            events = machine.apply(*entry)
        except MemoryError:
            failures += 1
            contents_before, contents_after = copy_of(machine), packed(machine)
            assert sorted(before) == sorted(contents_after)
            check_indexes(contents_before)
            room[0] = 10**9
            events = machine.apply(*entry)
        assert events is not None
        room[0] = 10**9
    assert failures > 20
    monkeypatch.undo()
    twin = Machine()
    for entry in log:
        twin.apply(*entry)
    assert twin.digest() == machine.digest()
    assert twin.clock == machine.clock
