"""Each entry is applied once, and each proposal gets exactly one outcome."""

from typing import Any

import pytest

from raftcoord.commands import Envelope, JoinRing, encode
from raftcoord.errors import InternalError
from raftcoord.machine.machine import Machine
from tests.consensus.harness.lockstep import Stopped, World, acknowledged, kinds


def test_a_failing_callback_does_not_apply_twice() -> None:
    def closed(outcome: Any) -> None:
        raise RuntimeError("the loop is closed")

    world = World()
    world.elect("A")
    world["A"].proposals.propose(b"money", closed)
    later = world.propose("A", "later")
    world.pump(rounds=2)
    for name in "ABC":
        assert world.seen(name) == ["money", "later"]
    assert acknowledged(later) == ["later"]
    assert world["A"].core.counters["caller_errors"] == 1


def test_an_exception_in_apply_does_not_block_the_log(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The real machine rolls the entry back, replies with an error and applies the next one."""
    world = World(machine=Machine)
    world.elect("A")

    def half(machine: Machine) -> Any:
        join = machine.rings.join

        def fail(command: JoinRing, envelope: Envelope) -> Any:
            reply = yield from join(command, envelope)
            if command.member == "poison":
                raise KeyError(command.member)
            return reply

        return fail

    for member in world.members.values():
        member.machine._handlers[JoinRing] = half(member.machine)
    results: list = []
    for seq, name in enumerate(["poison", "fine"], 1):
        command = JoinRing(ring="r", member=name, weight=1.0)
        envelope = Envelope(gateway="A", boot=1, seq=seq, low=seq, identity="", command=command)
        world["A"].proposals.propose(encode(envelope), results.append)
    world.pump(rounds=3)
    assert kinds(results) == ["applied", "applied"]
    assert isinstance(results[0].reply, InternalError)
    for name in "ABC":
        machine = world.members[name].machine
        assert [member.id for member in machine.rings.get("r").members] == ["fine"]
        assert world[name].core.applied == world["A"].core.last().index
        assert b"".join(machine.pack()) == b"".join(world.members["A"].machine.pack())


def test_a_restarted_follower_ignores_an_old_response() -> None:
    world = World("FGL")
    world.elect("L")
    world.pump()
    world.propose("F", "old")
    world.deliver("F", "L")
    world.tick("L")
    late = [m for m in world.in_flight("L", "F") if hasattr(m, "entry_term")]
    assert len(late) == 1
    world.restart("F")
    world.pump(rounds=2)
    results = world.propose("F", "new")
    world.drop("F", "L")
    world.inject("L", "F", late[0])
    world.pump(rounds=5)
    assert not results, "nothing is known of it yet"
    world.pump(rounds=200)
    assert kinds(results) == ["unknown"], "the leader did not answer in time"
    assert world.seen("L") == world.seen("F") == ["old"]


def test_callbacks_complete_after_a_snapshot() -> None:
    world = World(trailing_entries=0)
    world.elect("A")
    world.pump()
    world.isolate("A")
    results = world.propose("A", "mine")
    world.elect("B", "BC")
    world.propose("B", *map(str, range(20)))
    world.pump("BC", rounds=4)
    world["B"].snapshotter.take_snapshot()
    world.pump("BC", rounds=2)
    world.heal("A")
    world.pump(rounds=8)
    assert world["A"].core.counters["installs"] == 1
    assert world.seen("A") == world.seen("B")
    assert kinds(results) == ["unknown"]
    assert not any(world["A"].proposals.backlog().values())


def test_a_lost_forward_has_an_unknown_outcome() -> None:
    world = World("FGL")
    world.elect("L")
    world.pump()
    results = world.propose("F", "mine")
    world.connect("F", "L")
    world.pump()
    assert kinds(results) == ["unknown"]
    assert not any(world["F"].proposals.backlog().values())


def test_an_unknown_version_stops_the_node() -> None:
    world = World()
    world.elect("A")
    world.pump()
    world.members["C"].machine.unknown = b"p"
    before = world["C"].core.applied
    results = world.propose("A", "o", "p", "q")
    world.pump("AB", rounds=2)
    assert acknowledged(results) == ["o", "p", "q"]
    with pytest.raises(Stopped, match="cannot be applied"):
        world.pump(rounds=3)
    assert world["C"].core.applied == before + 1, "it stops before the unknown entry"
    assert world.seen("C") == ["o"]
    world.restart("C")  # upgraded
    world.pump(rounds=3)
    assert world.seen("C") == ["o", "p", "q"]


def test_a_snapshot_does_not_reset_versions() -> None:
    """Each command carries its version (`Envelope.v`), so a snapshot has nothing to reset."""
    world = World()
    world.elect("A")
    world.propose("A", "new")
    world.pump(rounds=2)
    world["A"].snapshotter.take_snapshot()
    world.pump(rounds=2)
    world.restart("A")
    assert world["A"].core.log.snapshot is not None
    assert world.seen("A") == ["new"]
