"""Feature levels in clusters of old and new builds, with the real state machine."""

import pytest

from chaos.simulation.cluster.builds import ADVANCED, NEW, OLD, ORDINARY
from raftcoord.commands import Envelope, KeepAlive, SessionOpened, encode, level_of
from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.pending import Outcome
from raftcoord.errors import NodeTooOld, UpgradeUnfinished
from raftcoord.machine import Machine
from raftcoord.server.operations.leader.duties import features
from tests.consensus.harness.lockstep import Stopped, World, kinds
from tests.consensus.raft.helpers import build, submit, upgrade

OLD_LEVEL, NEW_LEVEL = OLD.highest, NEW.highest


def mixed(names: str = "ABC") -> World:
    """Return a cluster of old builds, led by A."""
    world = World(names, machine=lambda: Machine(OLD), features=features(OLD))
    world.elect("A")
    world.pump()
    return world


def levels_of(world: World) -> dict[str, int]:
    return {name: member.machine.level for name, member in world.members.items()}


@pytest.mark.parametrize("last", "ABC")
def test_the_level_rises_when_the_last_member_is_upgraded(last: str) -> None:
    world = mixed()
    others = [name for name in "ABC" if name != last]
    for name in others:
        upgrade(world, name)
        world.pump(rounds=30)
        assert set(levels_of(world).values()) == {OLD_LEVEL}
        for member in "ABC":
            assert kinds(submit(world, member, ORDINARY)) == ["applied"], (
                "old and new serve together"
            )
        (outcome,) = submit(world, others[0], ADVANCED)
        assert isinstance(outcome.error, UpgradeUnfinished)
        assert outcome.error.fields == {"level": OLD_LEVEL}
    upgrade(world, last)
    world.pump(rounds=30)
    assert set(levels_of(world).values()) == {NEW_LEVEL}
    for member in "ABC":
        (outcome,) = submit(world, member, ADVANCED)
        assert isinstance(outcome.reply, SessionOpened)


def test_nothing_above_the_level_is_in_any_log_and_one_entry_raises_it() -> None:
    world = mixed()
    for name in "CBA":
        upgrade(world, name)
        world.pump(rounds=30)
        submit(world, name, ADVANCED)
    for name in "ABC":
        needed = [
            level_of(command[9:])
            for command, _, _ in world[name].core.log[:]
            if command[:1] == b"\0"
        ]
        raised = needed.index(NEW_LEVEL)
        assert max(needed[:raised]) == OLD_LEVEL
        assert needed.count(NEW_LEVEL) == 2, "the entry that raises it, and the last session"


def test_an_old_leader_rejects_a_newer_version_of_a_command() -> None:
    world = World("ABC", machine=lambda: Machine(OLD), features=features(OLD))
    world.elect("A")
    upgrade(world, "B")
    world.pump()
    results: dict[int, list[Outcome]] = {1: [], 2: []}
    for version, heard in results.items():
        payload = encode(Envelope("B", 1, 0, 0, "", KeepAlive((1,)), version), OLD)
        world["B"].proposals.propose(payload, heard.append, priority=True)
    world.pump()
    assert kinds(results[1]) == ["applied"]
    assert isinstance(results[2][0].error, UpgradeUnfinished)
    assert world.leaders == "A"


def test_a_committed_level_counts_before_it_is_applied() -> None:
    """A follower may apply the raise first and forward commands of the new level."""
    world = upgraded()
    leader = world.leaders
    machine = world.members[leader].machine
    raised = next(
        i for command, i, _ in world[leader].core.log[:] if command[9:10] == bytes([NEW_LEVEL])
    )
    assert world[leader].proposals.raised == (raised, NEW_LEVEL)
    machine._store.counters["level"] = OLD_LEVEL
    assert machine.level == OLD_LEVEL
    results: list[Outcome] = []
    payload = encode(Envelope("x", 1, 0, 0, "", ADVANCED, 2), NEW)
    world[leader].proposals.propose(payload, results.append)
    world.pump(rounds=1)
    assert kinds(results) == ["applied"]


def test_an_absent_member_blocks_the_raise() -> None:
    world = mixed()
    world.kill("C")
    for name in "AB":
        upgrade(world, name)
        world.pump(rounds=30)
    assert set(levels_of(world).values()) == {OLD_LEVEL}
    build(world, NEW)
    world.start("C")
    world.pump(rounds=30)
    assert set(levels_of(world).values()) == {NEW_LEVEL}


def test_a_learner_counts_too() -> None:
    world = mixed()
    world.join("D", 7)
    world.inject("D", "A", join_of(OLD_LEVEL))
    world.pump(rounds=5)
    assert "D" in world["A"].core.history.current.members
    for name in "ABC":
        upgrade(world, name)
        world.pump(rounds=30)
    assert set(levels_of(world).values()) == {OLD_LEVEL}


def upgraded() -> World:
    world = mixed()
    for name in "CBA":
        upgrade(world, name)
        world.pump(rounds=30)
    assert set(levels_of(world).values()) == {NEW_LEVEL}
    return world


TOO_OLD_MESSAGE = (
    f"feature level {NEW_LEVEL}, and this version of raftcoord knows up to level {OLD_LEVEL}:"
    " upgrade this node"
)


def test_a_member_that_is_downgraded_is_refused_at_its_start() -> None:
    world = upgraded()
    with pytest.raises(NodeTooOld, match=TOO_OLD_MESSAGE):
        upgrade(world, "C", OLD)


def test_a_member_that_is_downgraded_before_it_heard_stops_when_it_meets_the_others() -> None:
    world = mixed()
    for name in "CBA":
        upgrade(world, name)
        if name != "A":
            world.pump(rounds=30)
    while not world.leaders:
        world.pump(rounds=1)
    world.exchange()  # every member responds to the new leader
    assert set(levels_of(world).values()) == {OLD_LEVEL}
    leader = world.leaders
    deaf = next(name for name in "ABC" if name != leader)
    world.cut(leader, deaf)
    world.pump(rounds=3)
    assert world[leader].core.machine.level == NEW_LEVEL
    world.kill(deaf)
    build(world, OLD)
    started = world.start(deaf)
    applied = started.machine.applied
    world.connect(leader, deaf)
    with pytest.raises(
        Stopped, match=f"{deaf} stops: the cluster has {TOO_OLD_MESSAGE}"
    ) as stopped:
        world.deliver(leader, deaf)
    assert stopped.value.status == NodeTooOld.exit_code, "it is not started again"
    assert started.machine.applied == applied


def join_of(level: int) -> msg.Join:
    return msg.Join(term=0, incarnation=7, peer="D:1", http="D:2", level=level)


def test_an_entry_of_an_unknown_kind_stops_a_node_before_it_is_applied() -> None:
    world = mixed()
    leader = world["A"]
    leader.core.add_entry(
        b"\7" + bytes(8) + b"merge two clusters", leader.core.last().index + 1, leader.core.term
    )
    applied = {name: member.machine.applied for name, member in world.members.items()}
    with pytest.raises(Stopped, match=r"unknown type.* upgrade") as stopped:
        world.pump()
    assert stopped.value.status == NodeTooOld.exit_code, "it is not started again"
    assert {name: member.machine.applied for name, member in world.members.items()} == applied


def test_an_old_build_cannot_join() -> None:
    world = upgraded()
    build(world, OLD)
    world.join("D", 7)
    world.inject("D", world.leaders, join_of(OLD_LEVEL))
    world.tick()
    assert "D" not in world[world.leaders].core.history.current.members
    with pytest.raises(Stopped, match=f"D stops: the cluster has {TOO_OLD_MESSAGE}"):
        world.deliver(world.leaders, "D")


def test_a_snapshot_of_a_higher_level_is_refused() -> None:
    machine = upgraded().members["A"].machine
    with pytest.raises(NodeTooOld, match=f"the snapshot has {TOO_OLD_MESSAGE}"):
        Machine(OLD).restore(machine.pack())


def test_new_leader_does_not_raise_the_level_before_every_member_has_responded() -> None:
    """The silent member may have been rolled back since its connection reported its level."""
    world = mixed()
    for name in "ABC":
        upgrade(world, name)
    world.elect("B", "BC")
    world.pump("BC", rounds=5)
    assert max(levels_of(world).values()) == OLD_LEVEL
    world.pump()
    assert set(levels_of(world).values()) == {NEW_LEVEL}
