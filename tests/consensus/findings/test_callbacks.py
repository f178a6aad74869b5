"""Findings 12, 15, 16, 23: callbacks and applying, on stock PySyncObj and on raftcoord."""

from pathlib import Path
from typing import Any

import pytest
from pysyncobj import replicated
from pysyncobj.node import Node

from raftcoord.commands import Envelope, JoinRing, encode
from raftcoord.errors import InternalError
from raftcoord.machine.machine import Machine
from tests.consensus.harness.lockstep import Stopped, World, acknowledged, kinds
from tests.consensus.harness.stock import SUCCESS, StockMember, stock


def test_finding_12_stock_a_callers_exception_applies_twice() -> None:
    def closed(result: Any, error: int) -> None:
        raise RuntimeError("the loop is closed")

    with stock() as world:
        world.elect("A")
        world.pump()
        world["A"].put("money", callback=closed)
        for _ in range(8):
            try:
                world.pump(rounds=1)
            except RuntimeError:  # escapes from the leader's tick
                continue
        assert world["A"].seen == ["money", "money"]
        assert world["B"].seen == ["money"]


def test_finding_12_a_failing_callback_does_not_apply_twice() -> None:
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


class Half(StockMember):
    """Member with a method that fails halfway."""

    @replicated
    def half(self, value: str) -> None:
        self.seen.append("half")
        raise KeyError(value)


def test_finding_12_stock_an_exception_in_apply_wedges_the_cluster() -> None:
    with stock(kind=Half) as world:
        world.elect("A")
        world.pump()
        world["A"].half("x")
        results = world.put("A", "later")
        for _ in range(30):
            for name in "ABC":
                try:
                    world.tick(name, dt=0.05)
                except KeyError:  # raised on every tick
                    continue
            for a, b in ("AB", "BA", "AC", "CA"):
                world.deliver(a, b)
        assert not results
        assert world["A"].seen.count("half") > 1


def test_finding_12_an_exception_in_apply_does_not_block_the_log(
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


def test_finding_15_stock_a_restarted_follower_takes_an_old_answer() -> None:
    with stock("FGL") as world:
        world.elect("L")
        world.pump()
        world.put("F", "old")
        world.deliver("F", "L")
        entries = world.log("F")
        world.start("F")  # then restore the state that a journal would have kept
        for entry in entries[1:]:
            world.field("F", "raftLog").add(*entry)
        world.set_field("F", "raftCurrentTerm", 1)
        world.set_field("F", "raftLeader", Node("L"))
        results = world.put("F", "new")
        world.drop("F", "L")  # it never reached the leader
        world.tick("L")
        world.deliver("L", "F")
        world.pump()
        assert results == [("old", SUCCESS)]
        assert world["L"].seen == ["old"]


def test_finding_15_a_restarted_follower_ignores_an_old_response() -> None:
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


def test_finding_16_stock_drops_callbacks_after_a_snapshot() -> None:
    with stock() as world:
        world.elect("A")
        world.pump()
        world.isolate("A")
        results = world.put("A", "mine")
        world.elect("B", "BC")
        world.put("B", *range(20))
        world.pump("BC", rounds=8)
        world.compact("B")
        world.pump("BC", rounds=3)
        world.heal("A")
        world.pump(rounds=200)
        assert world["A"].seen == world["B"].seen
        assert not results
        assert world.field("A", "commandsWaitingCommit"), "and it leaks"


def test_finding_16_callbacks_complete_after_a_snapshot() -> None:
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


def test_finding_16_stock_drops_the_callback_of_a_lost_forward() -> None:
    with stock("FGL") as world:
        world.elect("L")
        world.pump()
        results = world.put("F", "mine")
        world.drop("F", "L")
        world.wire("F")._onNodeDisconnected(Node("L"))
        world.wire("F")._onNodeConnected(Node("L"))
        world.pump(rounds=3000)
        assert not results
        assert world.field("F", "commandsWaitingReply"), "and it leaks"


def test_finding_16_a_lost_forward_has_an_unknown_outcome() -> None:
    world = World("FGL")
    world.elect("L")
    world.pump()
    results = world.propose("F", "mine")
    world.connect("F", "L")
    world.pump()
    assert kinds(results) == ["unknown"]
    assert not any(world["F"].proposals.backlog().values())


def test_finding_23_stock_an_unknown_version_is_skipped() -> None:
    with stock() as world:
        world.elect("A")
        world.pump()
        for name in "AB":  # C is not upgraded yet
            world.set_field(name, "selfCodeVersion", 1)
        world["A"].setCodeVersion(1)
        world.put("A", "p", "q")
        world.pump()
        assert world["A"].seen == world["B"].seen != world["C"].seen


def test_finding_23_an_unknown_version_stops_the_node() -> None:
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


class Versions(StockMember):
    """Member with two versions of one method."""

    @replicated
    def which(self) -> None:
        self.seen.append("old")

    @replicated(ver=1)
    def which(self) -> None:  # noqa: F811  # the library's way to version a method
        self.seen.append("new")


def test_finding_23_stock_a_snapshot_resets_the_versions(tmp_path: Path) -> None:
    with stock("A", Versions, tmp_path) as world:
        world.elect("A")
        world["A"].setCodeVersion(1)
        world.pump(rounds=3)
        world["A"].which()
        world.pump(rounds=3)
        world.compact("A")
        world.pump(rounds=3)
        assert world["A"].seen == ["new"]
        world.kill("A")
        world.start("A")
        world.tick("A")
        world.elect("A")
        world["A"].which()
        world.pump(rounds=3)
        assert world["A"].getCodeVersion() == 1
        assert world["A"].seen == ["new", "old"]


def test_finding_23_a_snapshot_does_not_reset_versions() -> None:
    """Each command carries its version (`Envelope.v`), so a snapshot has nothing to reset."""
    world = World()
    world.elect("A")
    with pytest.raises(Stopped, match="code versions"):
        world["A"].core.setCodeVersion(0)
    world.propose("A", "new")
    world.pump(rounds=2)
    world["A"].snapshotter.take_snapshot()
    world.pump(rounds=2)
    world.restart("A")
    assert world["A"].core.log.snapshot is not None
    assert world.seen("A") == ["new"]
