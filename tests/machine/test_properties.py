"""Properties of random logs, checked against the reference model and against restored copies."""

from random import Random
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from chaos.simulation.judges.models.log import Models
from raftcoord.machine import Machine, execution
from raftcoord.machine.store.tables import Store
from raftcoord.shared.incremental import as_incremental, finish
from tests.machine.helpers import check_indexes, copy_of, packed
from tests.machine.logs import Entry, LogMaker, make
from tests.seeds import seeds

LOGS = st.randoms(use_true_random=True)
"""A seeded generator. Drawing each of a log's choices from Hypothesis is far slower."""
LENGTH = 120


def check_log(random: Random, length: int, expiries: int) -> None:
    """Check a log that goes from feature level 1 to the highest one halfway."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(execution, "EXPIRIES_PER_ENTRY", expiries)
        machine = Machine()
        models = Models(backlog_events=0) if expiries == 1 else Models()
        maker = LogMaker(random, machine)
        for number in range(length):
            entry = maker.raised() if number == length // 2 else maker.entry()
            models.check(*entry, machine.apply(*entry), machine)
        check_indexes(machine)


EXPIRIES = pytest.mark.parametrize("expiries", [256, 1], ids=["all due", "one due an entry"])


@EXPIRIES
@settings(max_examples=30, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(random=LOGS)
def test_rules_hold_in_any_log(expiries: int, random: Random) -> None:
    check_log(random, LENGTH, expiries)


@EXPIRIES
@pytest.mark.parametrize("seed", seeds(30))
def test_rules_hold_in_long_logs(expiries: int, seed: int) -> None:
    check_log(Random(seed), 400, expiries)


@settings(max_examples=25, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(random=LOGS, at=st.integers(0, LENGTH - 1))
def test_restored_machine_behaves_identically(random: Random, at: int) -> None:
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
                return finish(as_incremental(handler(*arguments)))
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


@pytest.mark.slow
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
    """An expiry that fails after making its changes is rolled back."""
    machine = Machine()
    maker = LogMaker(random, machine)
    for _ in range(50):
        machine.apply(*maker.entry())
    due = machine.next_deadline()
    if due is None:
        return
    before_any, later = copy_of(machine), copy_of(machine)
    for copy, runs in ((before_any, False), (later, True)):
        _fail_one_expiry(copy, runs)
        copy.apply(maker._index + 1, 1, max(due, copy.clock), b"")
    if later.alarms[-1:] == before_any.alarms[-1:]:
        assert packed(later) == packed(before_any)
    check_indexes(later)


def _fail_one_expiry(machine: Machine, runs: bool) -> None:
    timers = machine._deadlines.timers
    originals = dict(timers)

    def faulty(handler: Any) -> Any:
        def run(which: Any) -> None:
            timers.update(originals)
            if runs:
                finish(as_incremental(handler(which)))
            raise FaultError

        return run

    for kind, timer in originals.items():
        timers[kind] = timer._replace(expire=faulty(timer.expire))


@pytest.mark.parametrize("seed", [1, 2])
def test_out_of_memory_changes_nothing(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """A MemoryError rolls back the whole entry, including the clock and the expiries."""
    log = make(seed, 150)
    machine = Machine()
    put, budget = Store.put, [10**9]

    def scarce(store: Store, *arguments: Any) -> None:
        budget[0] -= 1
        if budget[0] < 0:
            raise MemoryError
        put(store, *arguments)

    monkeypatch.setattr(Store, "put", scarce)
    failures = 0
    for number, entry in enumerate(log):
        before, events = packed(machine), None
        budget[0] = number % 5
        try:
            events = machine.apply(*entry)
        except MemoryError:
            failures += 1
            contents_before, contents_after = copy_of(machine), packed(machine)
            assert sorted(before) == sorted(contents_after)
            check_indexes(contents_before)
            budget[0] = 10**9
            events = machine.apply(*entry)
        assert events is not None
        budget[0] = 10**9
    assert failures > 20
    monkeypatch.undo()
    twin = Machine()
    for entry in log:
        twin.apply(*entry)
    assert twin.digest() == machine.digest()
    assert twin.clock == machine.clock
