"""The judge of progress counts an outage unless a fault keeps the log from the majority."""

from contextlib import nullcontext

import pytest

from chaos.simulation.cluster.builds import TOO_OLD
from chaos.simulation.cluster.holder import Holder
from chaos.simulation.cluster.recovery import recovery_time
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


def slow_gradually(world, leader, follower):
    """Give a link a latency of `BOUND`. A sudden rise would cause an election."""
    for step in range(1, 21):
        world.loop.net.slow(leader, follower, BOUND * step / 20)
        world.run(0.5)


@pytest.mark.parametrize("is_still_slow", [True, False])
@pytest.mark.parametrize("failure", ["kill", "pause", "stall"])
def test_outage_excludes_the_last_messages_of_a_failed_leader(failure, is_still_slow):
    with cluster() as (world, (leader, follower, other)):
        slow_gradually(world, leader, follower)
        holder = Holder(world, [follower, other], BOUND)
        if not is_still_slow:
            world.loop.net.slow(leader, follower, 0.0)
        if failure == "stall":
            world.hosts[leader].env.stall(4 * BOUND)
        else:
            getattr(world, failure)(leader)
        holder.check(3 * BOUND)
        assert holder.longest_outage < BOUND / 2


@pytest.mark.parametrize(("is_under_way", "stall"), [(True, 2.5 * BOUND), (False, 1.5 * BOUND)])
def test_outage_counts_once_a_failed_leaders_messages_have_arrived(is_under_way, stall):
    with cluster() as (world, (leader, follower, other)):
        if is_under_way:
            slow_gradually(world, leader, follower)
        holder = Holder(world, [follower, other], BOUND)
        world.pause(leader)
        world.loop.net.slow(leader, follower, BOUND)
        world.hosts[other].env.stall(stall)
        with pytest.raises(Violation, match="commits no renewal"):
            holder.check(3 * BOUND)


@pytest.mark.parametrize(("is_cut", "stall"), [(False, 10 * BOUND), (True, 1.5 * BOUND)])
def test_a_short_check_outlasts_only_messages_that_can_arrive(is_cut, stall):
    with cluster() as (world, (leader, follower, other)):
        slow_gradually(world, leader, follower)
        holder = Holder(world, [follower, other], BOUND)
        world.pause(leader)
        if is_cut:
            world.loop.net.cut(leader, follower)
        world.hosts[other].env.stall(stall)
        with pytest.raises(Violation, match="commits no renewal"):
            holder.check(1.2 * BOUND)


def test_check_outlasts_an_excuse_by_a_bound_that_exceeds_the_recovery_time():
    with cluster() as (world, (leader, follower, other)):
        bound = 1.5 * recovery_time(world)
        holder = Holder(world, [leader, follower], bound)
        for name in follower, other:
            world.hosts[name].env.stall(100 * bound)
        world.withheld_until[follower] = world.loop.time() + 1.1 * bound
        with pytest.raises(Violation, match="commits no renewal"):
            holder.check(1.2 * bound)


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


def test_healed_majority_runs():
    with cluster() as (world, (leader, follower, _)):
        world.kill(follower)
        heal_majority(world, [leader, follower])
        assert world.hosts[follower].node is not None
