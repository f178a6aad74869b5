"""`snapshot save --prune` frees a full volume, and never deletes the last valid backups."""

import shutil
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftcoord.cli.backups.pruning import prune
from raftcoord.cli.backups.sources import START_BYTES, Source
from raftcoord.client import Client
from raftcoord.machine.lineage import Lineage
from tests.cli.backups.files import DAY, backdate, write_backup
from tests.cli.helpers import run
from tests.cluster.harness import LocalCluster

WEEK = 7 * DAY
ORDERS = Source("orders", 0, Lineage(frozenset()))
"""The cluster of `write_backup`."""


@pytest.fixture(autouse=True)
def full_volume(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))


def add_backups(folder: Path, *days: int) -> list[Path]:
    return [write_backup(folder / f"{age}.snap", days_old=age) for age in days]


def ages_in(folder: Path) -> list[int]:
    return sorted(int(file.stem) for file in folder.glob("*.snap"))


@pytest.mark.parametrize(
    ("before", "missing_files", "after"),
    [
        pytest.param([1, 2, 6, 8, 9], 0, [1, 2, 6], id="by age"),
        pytest.param([20, 21, 22], 0, [20, 21], id="after an outage"),
        pytest.param([1, 2, 3, 4, 5], 1.5, [1, 2, 3], id="for space"),
        pytest.param([1, 2, 3, 4, 5], 3, [1, 2], id="just fits"),
        pytest.param([1, 2, 3, 4, 5], 3.5, [1, 2, 3, 4, 5], id="cannot fit"),
    ],
)
def test_the_oldest_backups_are_deleted(
    tmp_path: Path, before: list[int], missing_files: float, after: list[int]
) -> None:
    file, *_ = add_backups(tmp_path, *before)
    prune(tmp_path, WEEK, int(missing_files * file.stat().st_blocks * 512), ORDERS)
    assert ages_in(tmp_path) == after


def test_damaged_files_and_links_do_not_count_as_backups(tmp_path: Path) -> None:
    damaged, valid, *_ = add_backups(tmp_path, 10, 11, 12, 13)
    damaged.write_bytes(damaged.read_bytes()[:-1])
    (tmp_path / "0.snap").symlink_to(valid)
    prune(tmp_path, WEEK, 0, ORDERS)
    assert ages_in(tmp_path) == [0, 10, 11, 12]


def test_of_other_files_only_abandoned_downloads_are_deleted(tmp_path: Path) -> None:
    kept = add_backups(tmp_path, 1, 2)
    kept += [write_backup(tmp_path / "a.snap.7.part"), write_backup(tmp_path / "b", days_old=9)]
    write_backup(tmp_path / "c.snap.7.part", days_old=0.1)
    (tmp_path / "d.snap.7.part").touch()
    backdate(tmp_path / "d.snap.7.part", 1)
    kept.append(write_backup(tmp_path / "e.snap.7.part", cluster="billing", days_old=1))
    for name in ("firefox.snap", "firefox.snap.7.part"):
        (tmp_path / name).write_bytes(b"hsqs" * 1_000)
        kept.append(backdate(tmp_path / name, 9))
    prune(tmp_path, WEEK, 1, ORDERS)
    assert sorted(tmp_path.iterdir()) == kept


def test_a_name_that_would_never_be_pruned_is_rejected(tmp_path: Path) -> None:
    assert ".snap" in run("snapshot", "save", str(tmp_path / "a.bak"), "--prune", "7d", code=64)


@pytest.mark.slow
def test_a_save_frees_space_only_if_asked_and_a_node_responds(tmp_path: Path) -> None:
    add_backups(tmp_path, 20)
    with closing(LocalCluster(tmp_path / "cluster", fake=False)) as cluster:
        nodes = f"127.0.0.1:{cluster.port}"
        save = "snapshot", "save", str(tmp_path / "0.snap"), "--nodes", nodes
        run(*save, "--prune", "7d", code=69)
        cluster.up("--nodes", "1")
        run(*save)
        small = (tmp_path / "0.snap").read_bytes()
        for age in (1, 2, 9):
            (tmp_path / f"{age}.snap").write_bytes(small)
            backdate(tmp_path / f"{age}.snap", age)
        run(*save)
        assert ages_in(tmp_path) == [0, 1, 2, 9, 20]
        assert "2.snap" in run(*save, "--prune", "7d")
        assert ages_in(tmp_path) == [0, 1, 20]
        with Client(nodes) as client:
            for number in range(8):
                client.keys.put(f"ballast/{number}", "x" * (START_BYTES // 7))
        run(*save, "--prune", "7d")
        assert (tmp_path / "0.snap").stat().st_size > START_BYTES
        assert not list(tmp_path.glob("*.kept-*"))
