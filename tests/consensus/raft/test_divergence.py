"""A member stops if its state differs from the majority's."""

import pytest

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft import proposals
from raftcoord.consensus.raft.core import FOLLOWER
from tests.consensus.harness.lockstep import Stopped, World, acknowledged
from tests.consensus.harness.scenarios import led_by_a


@pytest.fixture
def often(monkeypatch: pytest.MonkeyPatch) -> None:
    """Compare digests every ten entries."""
    monkeypatch.setattr(proposals, "CHECKPOINT", 10)


def apply_wrongly(world: World, name: str, *, rounds: int = 4) -> None:
    """Make one member misapply an entry, and write past the next checkpoint."""
    world.members[name].machine.mistaken = b"7"
    world.propose("A", *map(str, range(20)))
    world.pump(rounds=rounds)
    world.pump(rounds=rounds)


@pytest.mark.usefixtures("often")
@pytest.mark.parametrize("name", ["A", "C"])
def test_a_member_whose_state_differs_stops(name: str) -> None:
    world = led_by_a()
    with pytest.raises(Stopped, match=f"{name} stops: its state differs"):
        apply_wrongly(world, name)
    world.kill(name)
    if name == "A":
        world.elect("B")
    [leader] = world.leaders
    results = world.propose(leader, "value")
    world.pump(rounds=2)
    assert acknowledged(results) == ["value"], "the majority goes on"
    world.start(name)  # replays its log, correctly this time
    world.pump(rounds=4)
    assert world.seen(name) == world.seen(leader)


@pytest.mark.usefixtures("often")
def test_only_the_leader_may_report_divergence() -> None:
    world = led_by_a()
    world.inject("B", "C", msg.Diverged(term=1, index=10))
    world.inject("A", "C", msg.Diverged(term=0, index=10))
    assert world["C"].core.role == FOLLOWER
    with pytest.raises(Stopped):
        world.inject("A", "C", msg.Diverged(term=1, index=10))


@pytest.mark.usefixtures("often")
def test_equal_states_stop_no_member() -> None:
    world = led_by_a()
    for round_ in range(5):
        world.propose("A", *(f"{round_}-{n}" for n in range(20)))
        world.pump(rounds=2)
    world["A"].snapshotter.take_snapshot()
    world.restart("C")
    world.propose("A", *map(str, range(20)))
    world.pump(rounds=4)
    assert {world[name].replication.digests.last for name in "ABC"} == {
        world["A"].replication.digests.last
    }
    assert world["A"].replication.digests.last[0] > 100


@pytest.mark.usefixtures("often")
@pytest.mark.parametrize("name", ["A", "C"])
def test_below_level_2_no_states_are_compared(name: str) -> None:
    """An older build may store error messages with different wording."""
    world = led_by_a()
    for member in world.members.values():
        member.machine.level = 1
    apply_wrongly(world, name)
    assert {world[member].replication.digests.last for member in "ABC"} == {None}
    fields = {"term": 1, "round": 0, "ok": True, "index": 0, "counts": True, "full": False}
    for digest, follower in enumerate("BC", 1):  # an older build sends its own
        world.inject(follower, "A", msg.AppendAnswer(**fields, matched=False, digest=(20, digest)))
    for member in world.members.values():
        member.machine.level = 2
    with pytest.raises(Stopped, match=f"{name} stops: its state differs"):
        apply_wrongly(world, name)


def test_new_leaders_first_entry_reveals_a_split() -> None:
    world = led_by_a()
    world.members["C"].machine.mistaken = b"7"
    world.propose("A", "7")
    world.pump(rounds=4)
    world["A"].transfer("B", lambda _: None)
    with pytest.raises(Stopped, match="C stops: its state differs"):
        world.pump(rounds=10)


@pytest.mark.usefixtures("often")
def test_members_with_different_revisions_are_compared(monkeypatch: pytest.MonkeyPatch) -> None:
    world = led_by_a()
    machine = world.members["C"].machine
    apply = machine.apply

    def apply_with_higher_revision(*entry):
        applied = apply(*entry)
        machine.revision += 5
        return applied

    monkeypatch.setattr(machine, "apply", apply_with_higher_revision)
    machine.mistaken = b"3"
    with pytest.raises(Stopped, match="C stops: its state differs"):  # noqa: PT012
        for number in range(25):
            world.propose("A", str(number))
            world.pump(rounds=3)
