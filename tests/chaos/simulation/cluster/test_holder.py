"""The judge of progress counts an outage unless a fault keeps the log from the majority."""

from contextlib import nullcontext

import pytest

from chaos.simulation.cluster.builds import TOO_OLD
from chaos.simulation.cluster.holder import Holder
from chaos.simulation.lasting_faults import heal_majority
from chaos.simulation.violation import Violation
from tests.chaos.simulation.idle_cluster import cluster

BOUND = 2.0


@pytest.mark.parametrize(
    ("withheld_from", "seconds", "is_excused"),
    [("majority", 2 * BOUND, True), ("majority", BOUND / 2, False), ("other", 2 * BOUND, False)],
)
def test_outage_counts_unless_the_majority_lacks_entries(withheld_from, seconds, is_excused):
    with cluster() as (world, (leader, follower, other)):
        holder = Holder(world, [leader, follower], BOUND)
        for name in (follower, other):
            world.hosts[name].env.stall(2 * BOUND)
        victim = follower if withheld_from == "majority" else other
        world.withheld_until[victim] = world.loop.time() + seconds
        with nullcontext() if is_excused else pytest.raises(Violation, match="commits no renewal"):
            holder.check(3 * BOUND)


@pytest.mark.parametrize(("stall", "is_excused"), [(0.0, True), (3 * BOUND, False)])
def test_outage_excludes_the_latency_of_a_dead_leaders_link(stall, is_excused):
    with cluster() as (world, (leader, follower, other)):
        # A sudden rise would look like silence, and cause an election.
        for step in range(1, 21):
            world.loop.net.slow(leader, follower, BOUND * step / 20)
            world.run(0.5)
        holder = Holder(world, [follower, other], BOUND)
        world.kill(leader)
        world.hosts[other].env.stall(stall)
        with nullcontext() if is_excused else pytest.raises(Violation, match="commits no renewal"):
            holder.check(3 * BOUND)


@pytest.mark.parametrize(("reason", "is_excused"), [(TOO_OLD, True), ("disk failure", False)])
def test_outage_excludes_the_upgrade_of_a_member_that_is_too_old(reason, is_excused):
    with cluster() as (world, (leader, follower, other)):
        holder = Holder(world, [leader, follower], BOUND)
        world.kill(other)
        world.kill(follower)
        world.hosts[follower].stopped_for = reason
        with nullcontext() if is_excused else pytest.raises(Violation, match="commits no renewal"):
            holder.check(2 * BOUND)


def test_healed_majority_has_received_what_its_partition_delayed():
    with cluster() as (world, (leader, follower, other)):
        net = world.loop.net
        net.cut(leader, follower)
        net.cut(leader, other)
        world.run(1.0)
        assert net.holds_bytes({leader, follower})
        heal_majority(world, [leader, follower])
        assert not net.holds_bytes({leader, follower})
        assert net.holds_bytes({leader, other})


def test_healed_majority_has_received_what_its_slow_link_delayed():
    with cluster() as (world, (leader, follower, _)):
        world.loop.net.slow(leader, follower, 2.0)
        world.run(0.3)
        healed_at = world.loop.time()
        heal_majority(world, [leader, follower])
        assert 1.7 < world.loop.time() - healed_at < 2.1
