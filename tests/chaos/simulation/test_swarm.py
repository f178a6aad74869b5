"""The profiles that seeds draw are small, and together leave nothing out."""

import pytest

from chaos.simulation.cluster.sizes import Sizes, sizes_of
from chaos.simulation.faults import CLUSTER_FAULTS, Fault
from chaos.simulation.profiles import PROFILES
from chaos.simulation.schedule import draw
from chaos.simulation.swarm import swarm_profile
from chaos.workloads import WORKLOADS, workload

SEEDS = range(1, 501)
DRAWN = [swarm_profile(seed) for seed in SEEDS]


def test_each_seed_has_few_workloads_and_all_seeds_have_every_one() -> None:
    assert max(len(profile.workloads) for profile in DRAWN) == 3
    named = {name for profile in PROFILES.values() for name in profile.workloads or WORKLOADS}
    drawn = {name for profile in DRAWN for name in profile.workloads}
    assert set(map(workload, drawn)) == set(map(workload, named))


def test_each_seed_has_few_faults_and_all_seeds_have_every_one() -> None:
    mixes = [{step.fault for step in draw(seed, swarm_profile(seed))} for seed in SEEDS]
    assert set().union(*mixes) == CLUSTER_FAULTS.keys()
    assert sum(map(len, mixes)) < 5 * len(mixes)


def test_every_kind_of_cluster_meets_every_protocol() -> None:
    kinds = {(profile.members, profile.old, profile.auth) for profile in PROFILES.values()}
    wanted = {(*kind, way) for kind in kinds for way in ("http", "stream")}
    assert {(it.members, it.old, it.auth, it.way) for it in DRAWN} >= wanted


def test_sizes_vary() -> None:
    sizes = [sizes_of(seed, swarm_profile(seed).sizes) for seed in SEEDS]
    for size in {*Sizes.__struct_fields__, "crowded", "forgetful"}:
        assert len({getattr(drawn, size) for drawn in sizes}) > 1


def test_new_fault_is_drawn_and_leaves_named_profiles_unchanged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    before = draw(1, PROFILES["three"])
    monkeypatch.setitem(CLUSTER_FAULTS, "rain", Fault("rain", bool, 0))
    assert any("rain" in swarm_profile(seed).faults for seed in SEEDS)
    assert draw(1, PROFILES["three"]) == before
