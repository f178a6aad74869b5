"""The command by which the first leader sets a cluster's numbers apart, also among old builds."""

from typing import Any
from unittest.mock import patch

import pytest

from chaos.simulation.cluster.builds import ORDINARY
from raftcoord.commands import LEVELS, Levels
from raftcoord.consensus.raft.core import time_of
from raftcoord.consensus.rules.identity import NO_FIRST_COMMAND
from raftcoord.machine import Machine
from raftcoord.machine.founding import NEW_BASES
from raftcoord.server.operations.leader.duties import features, founding_number, founding_payload
from tests.consensus.harness.lockstep import Stopped, World
from tests.consensus.raft.helpers import build, submit, upgrade

LEVEL_1, LEVEL_3 = Levels(*LEVELS.steps[:1]), Levels(*LEVELS.steps[:3])


def new_cluster(levels: Levels = LEVELS, **core: Any) -> World:
    core |= {"features": features(levels), "founding": founding_payload}
    return World(machine=lambda: Machine(levels), **core)


def founding_of(world: World, name: str) -> int:
    with patch.object(world[name].core.net, "present", create=True):
        world[name].identity.present()
    return world[name].identity.founding


def open_session(world: World, name: str) -> int:
    (outcome,) = submit(world, name, ORDINARY)
    return int(outcome.reply.id)


def states(world: World) -> set[bytes]:
    return {b"".join(member.machine.pack()) for member in world.members.values()}


def test_a_request_that_waited_for_the_first_leader_follows_the_base() -> None:
    world = new_cluster()
    world.campaign("A")
    while not world.leaders:
        world.exchange(rounds=1)
    assert open_session(world, "A") > NEW_BASES.start


def test_the_leader_serves_no_read_before_the_base_is_committed() -> None:
    world = new_cluster()
    world.campaign("A")
    while not world.leaders:
        world.exchange(rounds=1)
    revisions: list[int] = []
    world["A"].reads.read(lambda _: revisions.append(world.members["A"].machine.revision))
    for _ in range(10):
        world.deliver("A", "B", 1)
        world.deliver("B", "A", 1)
        world.tick("A")
    assert revisions[0] > NEW_BASES.start


def test_later_leaders_keep_the_base() -> None:
    world = new_cluster()
    world.elect("A")
    first = open_session(world, "A")
    for name in "ABC":
        world.restart(name)
    world.elect("B")
    assert open_session(world, "B") == first + 1


def test_the_next_leader_draws_a_base_if_the_first_replicated_only_its_no_op() -> None:
    world = new_cluster()
    world.campaign("A")
    while not world.leaders:
        world.exchange(rounds=1)
    while world["B"].core.last().term == 0:
        assert world.deliver("A", "B", 1)
    assert world["B"].core.log.last_index < world["A"].core.log.last_index
    world.kill("A")
    world.elect("B", "BC")
    assert open_session(world, "B") > NEW_BASES.start
    world.start("A")
    world.pump()
    assert len(states(world)) == 1


@pytest.mark.parametrize("released", [LEVEL_1, LEVEL_3], ids=["level-1", "level-3"])
def test_an_upgraded_cluster_keeps_its_numbers(released: Levels) -> None:
    world = new_cluster(released)
    world.elect("A")
    assert open_session(world, "A") == 1
    for name in "ABC":
        upgrade(world, name, LEVELS)
    world.elect("B")
    world.pump()
    assert open_session(world, "B") == 2


def test_a_connected_older_member_prevents_the_base(caplog: pytest.LogCaptureFixture) -> None:
    world = new_cluster()
    upgrade(world, "C", LEVEL_1)
    world.elect("A")
    assert open_session(world, "C") == 1
    assert "an older version runs on C" in caplog.text


def test_a_late_first_command_has_the_time_that_has_passed() -> None:
    world = new_cluster()
    upgrade(world, "C", LEVEL_1)
    world.elect("A")
    world.pump(rounds=50)
    before = world["A"].proposals.cluster_time()
    world.kill("C")
    world["A"].transfer("B", lambda _: None)
    world.exchange(rounds=10)
    machine = world.members["B"].machine
    assert machine.founding.base is not None
    assert time_of(world["B"].core.entry_at(world["B"].core.noop_index)[0]) > before - 100 > 2000


def test_a_snapshot_without_commands_leaves_the_founding_number_open() -> None:
    """The member would otherwise count as one of another cluster after a late first command."""
    world = new_cluster(founding_number=founding_number, trailing_entries=0)
    upgrade(world, "C", LEVEL_1)
    world.elect("A")
    world.pump()
    world["B"].snapshotter.take_snapshot()
    world.pump()
    assert world["B"].core.entries[0][2] > 0
    assert founding_of(world, "B") == 0
    world.kill("C")
    upgrade(world, "A", LEVELS)
    world.elect("A", "AB")
    world.pump()
    assert founding_of(world, "B") == founding_of(world, "A") > NO_FIRST_COMMAND


def test_an_older_member_that_starts_late_gets_the_base_in_a_snapshot() -> None:
    world = new_cluster()
    world.kill("C")
    world.elect("A", "AB")
    first = open_session(world, "A")
    world.restart("A")
    world.elect("B", "AB")
    build(world, LEVEL_3)
    world.start("C")
    world.pump(rounds=20)
    assert len(states(world)) == 1
    world.restart("C")
    world.elect("C")
    assert open_session(world, "C") == first + 1


def test_a_late_member_of_level_1_stops_as_too_old() -> None:
    world = new_cluster()
    world.kill("C")
    world.elect("A", "AB")
    build(world, LEVEL_1)
    world.start("C")
    with pytest.raises(Stopped, match="upgrade this node"):
        world.pump()
