"""Tests of which file changes survive a simulated power cut."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random

from chaos.nemesis.faulty.control import Control
from chaos.nemesis.faulty.node import FaultyDisk
from chaos.nemesis.faulty.unsynced import PAGE, UnsyncedChanges
from raftcoord.consensus.environment import RealFile


def pages(letters: str) -> bytes:
    return b"".join(letter.encode() * PAGE for letter in letters)


def outcomes(root: Path, change: Callable[[FaultyDisk, RealFile, Path], object]) -> set[str]:
    """Change a synced file `f` with the pages "aa" and return the results of many power cuts."""
    results = set()
    control = Control()
    for seed in range(40):
        data = root / str(seed)
        data.mkdir()
        (data / "f").write_bytes(pages("aa"))
        disk = FaultyDisk(control, UnsyncedChanges(data))
        file = disk.open(f"{data}/f")
        change(disk, file, data)
        file.close()
        UnsyncedChanges(data).drop(Random(seed))
        files = sorted(data.iterdir())
        results.add(" ".join(f"{f.name}={f.read_text()[::PAGE]}" for f in files))
    return results


def test_any_unsynced_pages_may_survive_but_not_the_length(tmp_path: Path) -> None:
    results = outcomes(tmp_path, lambda disk, file, data: file.write(pages("bbb")))
    assert results == {"f=aa", "f=ab", "f=ba", "f=bb"}


def test_synced_changes_survive(tmp_path: Path) -> None:
    def change(disk: FaultyDisk, file: RealFile, data: Path) -> None:
        file.write(pages("bbb"))
        file.sync()
        disk.rename(f"{data}/f", f"{data}/g")
        disk.sync_dir(str(data))

    assert outcomes(tmp_path, change) == {"g=bbb"}


def test_durable_write_covers_only_its_own_pages(tmp_path: Path) -> None:
    def change(disk: FaultyDisk, file: RealFile, data: Path) -> None:
        file.write(pages("bb"))
        file.write_durable(PAGE, pages("cc"))

    assert outcomes(tmp_path, change) == {"f=acc", "f=bcc"}


def test_syncing_a_file_does_not_sync_its_name(tmp_path: Path) -> None:
    def change(disk: FaultyDisk, file: RealFile, data: Path) -> None:
        new = disk.open(f"{data}/g", create=True)
        new.write(pages("b"))
        new.sync()
        new.close()
        disk.rename(f"{data}/g", f"{data}/f")

    assert outcomes(tmp_path, change) == {"f=aa", "f=b"}


def test_removed_file_may_return_with_its_content(tmp_path: Path) -> None:
    def change(disk: FaultyDisk, file: RealFile, data: Path) -> None:
        disk.remove(f"{data}/f")
        file.truncate(0)

    assert outcomes(tmp_path, change) == {"", "f=aa"}
