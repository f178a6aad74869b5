"""Every fault can be injected into a running cluster, and the cluster recovers."""

import pytest

from chaos.simulation.faults import FAULTS
from tests.chaos.faults.harness import Scene

NEEDS_FIVE = {"add_member", "remove_member", "remove_leader", "replace_member"}
PROFILES = dict.fromkeys(NEEDS_FIVE, "five") | {"upgrade": "upgrade", "downgrade": "upgrade"}
BEFORE = {"flip_snapshot": ("snapshot", 0.5), "downgrade": ("upgrade", 2.0)}
"""Fault → the fault that must precede it, and the seconds to wait in between."""


@pytest.mark.parametrize("fault", FAULTS)
def test_a_cluster_bears_it(fault: str) -> None:
    scene = Scene(PROFILES.get(fault, "three"))
    if fault in BEFORE:
        needed, seconds = BEFORE[fault]
        scene.do(needed)
        scene.run(seconds)
    said = scene.do(fault, seed=3)
    scene.run(1.5)
    assert said or (fault, "over") in scene.told or any(name == fault for name, _ in scene.told)
    scene.settle()
    assert scene.net.is_whole
    assert set(scene.world.alive()) == set(scene.world.members)


def test_three_members_have_no_spare_and_none_too_many() -> None:
    scene = Scene("three")
    for fault in sorted(NEEDS_FIVE):
        assert not any(scene.does(fault, seed) for seed in range(10))
