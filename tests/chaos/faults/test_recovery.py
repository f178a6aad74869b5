"""Every fault can be injected into a running cluster, and the cluster recovers."""

import pytest

from chaos.simulation.faults import FAULTS
from tests.chaos.faults.harness import FaultHarness

NEEDS_FIVE = {"add_member", "remove_member", "remove_leader", "replace_member"}
PROFILES = dict.fromkeys(NEEDS_FIVE, "five") | {"upgrade": "upgrade", "downgrade": "upgrade"}
BEFORE = {"flip_snapshot": ("snapshot", 0.5), "downgrade": ("upgrade", 2.0)}
"""Fault → the fault that must precede it, and the seconds to wait in between."""


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.slow
def test_cluster_recovers(fault: str) -> None:
    sim = FaultHarness(PROFILES.get(fault, "three"))
    if fault in BEFORE:
        needed, seconds = BEFORE[fault]
        sim.inject(needed)
        sim.run(seconds)
    report = sim.inject(fault, seed=3)
    sim.run(1.5)
    assert report or (fault, "over") in sim.reports or any(name == fault for name, _ in sim.reports)
    sim.settle()
    assert sim.net.is_healthy
    assert set(sim.world.alive()) == set(sim.world.members)


def test_membership_faults_do_not_apply_to_three_members() -> None:
    sim = FaultHarness("three")
    for fault in sorted(NEEDS_FIVE):
        assert not any(sim.try_inject(fault, seed) for seed in range(10))
