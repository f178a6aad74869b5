"""Entries that the leader creates to advance the clock."""

from raftcoord.commands import AcquireLock, AdvanceClock, ClockAdvanced, Envelope, decode, encode
from raftcoord.machine import Machine
from raftcoord.server.operations.leader.duties import advance_payload


def test_advancing_the_clock_expires_leases() -> None:
    machine = Machine()
    acquire = AcquireLock("a", "w", ttl=1_000)
    machine.apply(1, 1, 1_000, encode(Envelope("n1", 1, 1, 1, "", acquire)))
    assert machine.next_deadline() == 2_000
    applied = machine.apply(2, 1, 2_000, advance_payload(1))
    assert applied.reply == ClockAdvanced(2_000)
    assert [event.kind for event in applied.events] == ["lock.released"]


def test_advancing_the_clock_has_no_effect_in_another_term() -> None:
    machine = Machine()
    machine.apply(1, 2, 1_000, advance_payload(1))
    assert machine.clock == 0
    command = decode(advance_payload(7)).command
    assert command == AdvanceClock(7)
