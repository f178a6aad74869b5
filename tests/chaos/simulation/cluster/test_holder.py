"""The judge of progress counts an outage unless a fault keeps the log from the majority."""

from contextlib import nullcontext

import pytest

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
