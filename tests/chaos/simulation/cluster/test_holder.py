"""The judge of progress excuses an outage only while a fault withholds entries."""

from contextlib import nullcontext

import pytest

from chaos.simulation.cluster.holder import Holder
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
