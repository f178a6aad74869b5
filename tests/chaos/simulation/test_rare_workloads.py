"""The product passes the workloads that only mutations use, and that no seed draws."""

import pytest

from chaos.mutation import record
from chaos.mutation.catalogue import MUTATIONS
from chaos.simulation.profiles import PROFILES
from chaos.simulation.simulate import simulate
from chaos.workloads import WORKLOADS, workload

DRAWN = {workload(name) for it in PROFILES.values() for name in it.workloads or WORKLOADS}
"""`test_swarm.py` checks that the seeds draw each of these."""
WITH_OTHER_WORKLOADS = [
    name
    for name, mutation in MUTATIONS.items()
    if not DRAWN.issuperset(map(workload, mutation.profile.workloads))
]


@pytest.mark.parametrize("name", WITH_OTHER_WORKLOADS)
def test_unmodified_code_passes_the_recorded_seed(name: str) -> None:
    assert simulate(record.load()[name].seed, MUTATIONS[name].profile).broken is None
