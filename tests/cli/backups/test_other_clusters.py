"""`snapshot save` neither prunes nor overwrites the backups of other clusters."""

import shutil
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from raftcoord import commands as c
from raftcoord.cli.backups import snapshots
from raftcoord.cli.backups.pruning import prune
from raftcoord.cli.backups.sources import Source
from raftcoord.machine import Machine
from tests.cli.backups.files import DAY, write_backup
from tests.cli.helpers import run
from tests.machine.helpers import Driver
from tests.machine.store.helpers import successor_of


def founded(random: int, after: Machine | None = None) -> Machine:
    driver = Driver()
    if after is not None:
        driver.machine = successor_of(after, "orders")
    driver.do(c.FoundCluster(random))
    return driver.machine


def backup(cluster: str, state: Machine, origin: int) -> Any:
    return partial(write_backup, state=state, cluster=cluster, origin=origin)


FIRST, EMPTIED = founded(1), founded(2)
RESTORED = founded(3, FIRST)
BACKUPS = {
    "first": backup("orders", FIRST, 11),
    "first before its origin": backup("orders", FIRST, 0),
    "emptied": backup("orders", EMPTIED, 12),
    "emptied before its origin": backup("orders", EMPTIED, 0),
    "restored": backup("orders-2", RESTORED, 13),
    "restored twice": backup("orders-3", founded(4, RESTORED), 14),
    "restored again": backup("orders-4", founded(5, FIRST), 15),
    "restored under its name": backup("orders", founded(6, FIRST), 16),
    "emptied and recovered": backup("orders-2", founded(7, EMPTIED), 17),
    "0.1.0b": backup("orders", Machine(), 0),
    "0.1.0b upgraded": backup("orders", Machine(), 18),
    "0.1.0b with another origin": backup("orders", Machine(), 19),
    "0.1.0b with another name": backup("billing", Machine(), 0),
}
RELATIONS = [
    ("first", "first", "same"),
    ("first before its origin", "first", "same"),
    ("0.1.0b", "0.1.0b upgraded", "same"),
    ("first", "restored", "ancestor"),
    ("first before its origin", "restored twice", "ancestor"),
    ("first", "restored under its name", "ancestor"),
    ("first", "emptied", "other"),
    ("first before its origin", "emptied before its origin", "other"),
    ("first", "emptied and recovered", "other"),
    ("emptied", "restored under its name", "other"),
    ("restored", "first", "other"),
    ("restored", "restored again", "other"),
    ("0.1.0b", "emptied", "other"),
    ("0.1.0b upgraded", "0.1.0b with another origin", "other"),
    ("0.1.0b", "0.1.0b with another name", "other"),
]


@pytest.fixture
def save(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a function that saves one of `BACKUPS` as nightly.snap, and returns the output."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(snapshots, "_record", Mock())

    def save_from(cluster: str) -> str:
        async def download(url: str, tls: Any, expected: Any, file: Path, max_age: Any) -> None:
            BACKUPS[cluster](file)

        monkeypatch.setattr(snapshots, "_download", download)
        return run("snapshot", "save", "nightly.snap")

    return save_from


@pytest.mark.parametrize(("old", "new", "relation"), RELATIONS)
def test_only_backups_of_the_cluster_and_its_ancestors_are_pruned(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, old: str, new: str, relation: str
) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
    own = [BACKUPS[new](tmp_path / f"{age}.snap", days_old=age) for age in (1, 2)]
    files = [BACKUPS[old](tmp_path / f"{age}.snap", days_old=age) for age in (3, 9)]
    prune(tmp_path, 7 * DAY, 1, Source.read(own[0]))
    assert sorted(tmp_path.iterdir()) == own + (files if relation == "other" else [])


@pytest.mark.parametrize(("old", "new", "relation"), RELATIONS)
def test_only_a_backup_of_the_same_cluster_is_overwritten(
    save: Any, old: str, new: str, relation: str
) -> None:
    former = BACKUPS[old](Path("nightly.snap")).read_bytes()
    assert ("kept as nightly.snap.kept-1" in save(new)) == (relation != "same")
    kept = [file.read_bytes() for file in Path().glob("nightly.snap.*")]
    assert kept == ([] if relation == "same" else [former])


def test_a_backup_that_was_set_aside_is_never_overwritten(save: Any) -> None:
    saved = []
    for cluster in ("first", "emptied", "first", "emptied"):
        save(cluster)
        saved.append(Path("nightly.snap").read_bytes())
    assert [file.read_bytes() for file in sorted(Path().glob("*.kept-*"))] == saved[:3]


def test_a_backup_that_cannot_be_identified_is_set_aside(save: Any) -> None:
    file = BACKUPS["first"](Path("nightly.snap"))
    file.write_bytes(file.read_bytes()[:-40])
    assert "cannot be read" in save("first")
    assert Path("nightly.snap.kept-1").exists()


def test_a_file_that_is_no_backup_is_overwritten(save: Any) -> None:
    Path("nightly.snap").touch()  # as mktemp does
    save("first")
    assert list(Path().iterdir()) == [Path("nightly.snap")]


def test_a_link_to_a_backup_of_another_cluster_is_only_replaced(save: Any) -> None:
    Path("nightly.snap").symlink_to(BACKUPS["first"](Path("monday.snap")))
    save("emptied")
    assert sorted(Path().iterdir()) == [Path("monday.snap"), Path("nightly.snap")]
