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
from chaos.nemesis.fault import NotReached, Site
from chaos.nemesis.table import FAULTS, usual
from tests.chaos.real_site import judged, real_site


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("power")
    with real_site(folder, PowerCut, PowerCutAll) as made:
        yield made


def test_a_cluster_on_it_is_quick_enough(site: Site) -> None:
    with judged(site, callers=6, pause=0) as load:
        rates = [0.0]
        while max(rates) < 200:  # passes at once on an idle machine
            assert len(rates) < 20, rates
            begun = time.monotonic()
            load.more(100)
            rates.append(100 / (time.monotonic() - begun))


def test_a_power_cut_takes_nothing_that_was_acknowledged(site: Site) -> None:
    lost = 0
    with judged(site) as load:
        for kind, pick in ((PowerCut, 0.1), (PowerCutAll, 0.5)):
            fault = kind(site, pick)
            fault.start()
            lost += sum(int(words.split()[2]) for words in fault.detail.split(", "))
            fault.stop()
            site.until_ready()
            load.more()
    assert lost > 0


def test_a_cluster_that_acknowledges_what_it_did_not_sync_is_found_out(tmp_path: Path) -> None:
    def cut_and_judge(site: Site) -> None:
        for pick in (0.1, 0.2, 0.3, 0.4, 0.5):
            fault = PowerCutAll(site, pick)
            with judged(site) as load:
                load.more(100)
                fault.start()
                fault.stop()
                site.until_ready()

    with real_site(tmp_path, PowerCutAll, start=False) as site:
        for launch in site.nodes.launch.values():
            launch.program[2] = "tests.chaos.careless_node"
        site.nodes.start(*site.nodes.ids)
        site.until_ready()
        # Either grants are missing or a node reports a damaged journal.
        with pytest.raises((AssertionError, NotReached), match=r"lost, e\.g\.|exited unexpectedly"):
            cut_and_judge(site)


@pytest.mark.parametrize(
    "name", ["failed-sync", "slow-sync", "full-disk", "read-error", "flipped-read"]
)
def test_fuse_names_are_aliases(name: str) -> None:
    assert issubclass(FAULTS[f"fuse-{name}"], FAULTS[name])
    assert f"fuse-{name}" not in usual()
