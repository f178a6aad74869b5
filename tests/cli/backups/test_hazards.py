"""`snapshot restore` warns of tokens that can go backwards, and of writes that it loses."""

import json
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftcoord.cli.backups import hazards, snapshots
from raftcoord.cli.backups.sources import Source
from raftcoord.commands import AcquireLock, FoundCluster
from raftcoord.consensus.bootstrap import backups
from raftcoord.consensus.environment import RealDisk
from raftcoord.machine.successor import token_floor
from tests.cli.backups.files import DAY, write_backup
from tests.cli.helpers import CONFIG, run
from tests.machine.helpers import Driver, counters_of

NOW = 1_800_000_000


def set_clock(monkeypatch: pytest.MonkeyPatch, seconds: int) -> None:
    monkeypatch.setattr(hazards, "time", SimpleNamespace(time=lambda: seconds))


@pytest.fixture(autouse=True)
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # A command keeps the folder locked until its process exits.
    monkeypatch.setattr(RealDisk, "lock", lambda *_: True)
    monkeypatch.chdir(tmp_path)
    set_clock(monkeypatch, NOW)
    Path("secret").write_text("0123456789abcdef0123456789abcdef")


def backup_with(tokens: int) -> Path:
    driver = Driver()
    for number in range(tokens):
        driver.do(AcquireLock(str(number), "w", ttl=60_000))
    return write_backup(Path(f"{tokens}.snap"), driver.machine)


def snapshot_in(data: str) -> Path:
    (file,) = Path(data).glob("snapshots/*.snap")
    return file


def restore(file: Path, name: str, *flags: str) -> list[str]:
    """Restore, check the printed token, and move the data to n1.NAME. Return the warnings."""
    Path("node.toml").write_text(CONFIG.format(ports=range(8081, 8087)).replace("orders", name))
    output = run("snapshot", "restore", str(file), "--config", "node.toml", *flags)
    new = Driver()
    backups.read(str(snapshot_in("n1")), new.machine.restore)
    floor = token_floor(hazards.time.time(), len(new.machine.transactions.ancestors))
    new.do(FoundCluster(0, floor))
    assert f"start at {counters_of(new.machine)['token'] + 1} or above" in output
    Path("n1").rename(f"n1.{name}")
    return [line for line in output.splitlines() if line.startswith("!")]


def test_a_nodes_snapshot_is_not_taken_for_a_backup() -> None:
    assert restore(backup_with(1), "second") == []
    (warning,) = restore(snapshot_in("n1.second"), "third")
    assert "not a backup. It has 0 keys" in warning


@pytest.mark.parametrize("tokens", [1, 5, 9], ids=["older", "same", "newer"])
def test_a_second_restore_of_any_backup_suggests_after(tokens: int) -> None:
    assert restore(backup_with(5), "second") == []
    (warning,) = restore(backup_with(tokens), "third")
    assert "--after second" in warning
    assert restore(backup_with(tokens), "fourth", "--after", "second") == []


def test_a_backup_of_the_restored_cluster_needs_no_after() -> None:
    restore(backup_with(5), "second")
    file = Path(shutil.copy(snapshot_in("n1.second"), "backup.snap"))
    assert json.loads(run("snapshot", "show", str(file), "--json"))["ancestors"] == ["orders"]
    assert restore(file, "third") == []
    (warning,) = restore(file, "fourth", "--after", "second")
    assert "omit --after second" in warning


def test_damaged_earlier_data_does_not_prevent_a_restore() -> None:
    restore(backup_with(5), "second")
    snapshot_in("n1.second").write_bytes(b"damaged")
    assert restore(backup_with(5), "third") == []


def test_tokens_ahead_of_the_clock_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    driver = Driver()
    driver.do(FoundCluster(0, first_token=NOW * 10**6))
    set_clock(monkeypatch, NOW - DAY)
    (warning,) = restore(write_backup(Path("a.snap"), driver.machine), "second")
    assert all(part in warning for part in ("clock", "--after"))


def test_a_first_token_that_overrides_after_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTCOORD_CLUSTER_FIRST_TOKEN", str(2**52))
    Path("node.toml").write_text(CONFIG.format(ports=range(8081, 8087)))
    file = write_backup(Path("a.snap"), cluster="first")
    output = run("snapshot", "restore", str(file), "--config", "node.toml", "--after", "second")
    assert f"start at {2**52} " in output
    assert "! cluster.first_token" in output


def test_members_that_convert_a_backup_differently_get_different_origins(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    origins = []
    for rules in (1, 1, 2):
        monkeypatch.setattr(snapshots, "RULES", rules)
        restore(backup_with(1), "second")
        origins.append(Source.read(snapshot_in("n1.second")).origin)
        shutil.rmtree("n1.second")
    assert origins[0] == origins[1] != origins[2]


def test_a_renamed_snapshot_is_restored_with_its_counts_and_the_loss() -> None:
    restore(backup_with(1), "second")
    shutil.copy(snapshot_in("n1.second"), "orders.snap")
    Path("node.toml").write_text(CONFIG.format(ports=range(8081, 8087)))
    output = run("snapshot", "restore", "orders.snap", "--config", "node.toml")
    assert "keys 0" in output
    assert "All writes after that revision are lost" in output
