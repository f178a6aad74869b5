"""The notes on runs in a snapshot."""

import pytest
from msgspec.msgpack import encode

from raftcoord.commands import BeginTransaction, Envelope
from raftcoord.commands import encode as encode_entry
from raftcoord.commands.versions import LEVELS, RUN_NOTES
from raftcoord.machine.levels import raise_level
from raftcoord.machine.machine import Machine
from raftcoord.machine.run_notes import RunNotes, RunTimes
from raftcoord.machine.successor import without_history
from tests.machine.helpers import packed


def notes(runs: int = 100, holders: int | None = None) -> RunNotes:
    times = {
        number: RunTimes(["steps/order/"], 1, 2, 3, 4, deaths=5, holders=holders)
        for number in range(1, runs + 1)
    }
    return RunNotes(complete_since=7, times=times, served={"steps/order/": 8}, entered={1: 9})


def with_a_run(level: int = RUN_NOTES) -> Machine:
    machine = Machine()
    raise_level(machine._store, level)
    machine._store.commit()
    begin = BeginTransaction(("a",), 1_000, "auto", key="steps/order/1", ask="in_order")
    envelope = Envelope("test", 1, 0, 0, "", begin, LEVELS.version(begin, level))
    machine.apply(1, 1, 10, encode_entry(envelope))
    return machine


@pytest.fixture
def copy() -> Machine:
    """A machine that has loaded a snapshot with notes."""
    machine, made = with_a_run(), Machine()
    machine.run_notes = lambda: notes(holders=1)
    made.restore(machine.pack())
    return made


def test_snapshot_carries_the_notes_except_the_count_of_holders(copy: Machine) -> None:
    assert copy.take_loaded_notes() == notes()
    assert copy.take_loaded_notes() is None


def test_later_entry_outdates_the_loaded_notes(copy: Machine) -> None:
    copy.apply(2, 1, 20, b"")
    assert copy.take_loaded_notes() is None


def test_machine_without_a_gateway_does_not_pass_notes_on(copy: Machine) -> None:
    assert packed(copy) == packed(with_a_run())


def test_snapshot_below_their_level_has_no_notes() -> None:
    machine = with_a_run(RUN_NOTES - 1)
    machine.run_notes = notes
    assert packed(machine) == packed(with_a_run(RUN_NOTES - 1))


def test_backup_has_no_notes() -> None:
    machine = with_a_run()
    expected = b"".join(without_history(machine.pack()))
    machine.run_notes = notes
    assert b"".join(without_history(machine.pack())) == expected


def test_stored_form_is_frozen() -> None:
    times = RunTimes(
        prefixes=["p"],
        changed=1,
        advanced=2,
        due=3,
        retried=4,
        deaths=5,
        first_death=6,
        lease=7,
        grace=8,
        rests_until=9,
        idle_holders=10,
        failures=11,
        is_locked_after_decision=True,
        granted=15,
        attempt_timeout=0.5,
        hung_since=16,
        hung_for=17,
    )
    stored = [["p"], 1, 2, 3, 4, 5, 6, None, 7, 8, 9, 10, 11, True, 15, 0.5, 16, 17]
    machine = with_a_run()
    machine.run_notes = lambda: RunNotes(12, times={1: times}, served={"p": 13}, entered={1: 14})
    for frame in (
        ["run-notes", [["complete-since", 12]]],
        ["run-times", [[1, stored]]],
        ["served-sagas", [["p", 13]]],
        ["transaction-times", [[1, 14]]],
    ):
        assert encode(frame) in packed(machine)
