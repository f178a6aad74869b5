"""Tests of power cuts on real nodes."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.nemesis.disks import (
    PowerCut,
    PowerCutAll,
)
from chaos.nemesis.fault import FaultContext, NotReached
from chaos.nemesis.registry import FAULTS, default_faults
from tests.chaos.nemesis.real_cluster import real_cluster, verified_load


@pytest.fixture(scope="module")
def context(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FaultContext]:
    folder = tmp_path_factory.mktemp("power")
    with real_cluster(folder, PowerCut, PowerCutAll) as made:
        yield made


def test_undo_log_allows_enough_throughput(context: FaultContext) -> None:
    with verified_load(context, callers=6, pause=0) as load:
        rates = [0.0]
        while max(rates) < 200:  # passes at once on an idle machine
            assert len(rates) < 20, rates
            begun = time.monotonic()
            load.more(100)
            rates.append(100 / (time.monotonic() - begun))


def test_a_power_cut_takes_nothing_that_was_acknowledged(context: FaultContext) -> None:
    lost = 0
    with verified_load(context) as load:
        for kind, pick in ((PowerCut, 0.1), *((PowerCutAll, n / 20) for n in range(10, 20))):
            fault = kind(context, pick)
            fault.start()
            lost += sum(int(words.split()[2]) for words in fault.detail.split(", "))
            fault.stop()
            context.until_ready()
            load.more()
            if kind is PowerCutAll and lost:  # a disk may keep all unsynced pages by chance
                break
    assert lost > 0


def test_power_cut_exposes_unsynced_acknowledgements(tmp_path: Path) -> None:
    def cut_and_judge(context: FaultContext) -> None:
        for pick in (0.1, 0.2, 0.3, 0.4, 0.5):
            fault = PowerCutAll(context, pick)
            with verified_load(context) as load:
                load.more(100)
                fault.start()
                fault.stop()
                context.until_ready()

    with real_cluster(tmp_path, PowerCutAll, start=False) as context:
        for launch in context.nodes.launch.values():
            launch.program[2] = "tests.chaos.nemesis.unsynced_node"
        context.nodes.start(*context.nodes.ids)
        context.until_ready()
        # Either grants are missing or a node reports a damaged journal.
        with pytest.raises((AssertionError, NotReached), match=r"lost, e\.g\.|exited unexpectedly"):
            cut_and_judge(context)


@pytest.mark.parametrize(
    "name", ["failed-sync", "slow-sync", "full-disk", "read-error", "flipped-read"]
)
def test_fuse_names_are_aliases(name: str) -> None:
    assert issubclass(FAULTS[f"fuse-{name}"], FAULTS[name])
    assert f"fuse-{name}" not in default_faults()
