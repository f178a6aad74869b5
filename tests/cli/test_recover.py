"""`raftcoord recover` and its safety checks."""

import os
import socket
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftcoord.cli import main
from raftcoord.consensus.environment import RealDisk
from raftcoord.local.data.layout import free_port
from tests.cli.helpers import CONFIG
from tests.cli.stopped_node import make


def recover(config: Path, *words: str, code: int) -> str:
    done = CliRunner().invoke(main, ["recover", "--config", str(config), *words])
    assert done.exit_code == code, done.output
    return done.output


@pytest.mark.parametrize(
    "words", [["recover", "--force-new-cluster", "--yes"], ["snapshot", "restore", "kept.snap"]]
)
def test_root_makes_no_data_that_its_owner_cannot_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, words: list[str]
) -> None:
    config = tmp_path / "n1.toml"
    (tmp_path / "secret").write_text("0123456789abcdef0123456789abcdef")
    config.write_text(CONFIG.format(ports=range(8081, 8087)))
    (tmp_path / "n1" / "journal").mkdir(parents=True)
    if os.geteuid() == 0:
        for folder in (tmp_path / "n1", tmp_path / "n1" / "journal"):
            os.chown(folder, 54321, 54321)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    refused = CliRunner().invoke(main, [*words, "--config", str(config)])
    assert refused.exit_code == 78
    assert "put `sudo -u " in refused.output
    assert [path.name for path in (tmp_path / "n1").rglob("*")] == ["journal"]


@pytest.mark.parametrize("flags", [(), ("--allow-plaintext",)])
@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (("access", "operator"), 0, "operator."),
        (("snapshot", "restore", "none.snap"), 66, "there is no snapshot none.snap"),
        (("recover", "--force-new-cluster"), 66, "no member data found"),
    ],
)
def test_offline_commands_do_not_need_allow_plaintext(
    tmp_path: Path, flags: tuple[str, ...], words: tuple[str, ...], code: int, message: str
) -> None:
    """`serve` would reject this configuration, but these commands open no port."""
    config = tmp_path / "n1.toml"
    (tmp_path / "secret").write_text("0123456789abcdef0123456789abcdef")
    text = CONFIG.format(ports=range(8081, 8087))
    config.write_text(text.replace("[http]", '[http]\nhost = "0.0.0.0"'))
    done = CliRunner().invoke(main, [*words, "--config", str(config), *flags])
    assert (done.exit_code, message in done.output) == (code, True), done.output


def test_recover_runs_only_after_all_safety_checks_pass(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A command keeps the folder locked until its process exits.
    monkeypatch.setattr(RealDisk, "lock", lambda *_: True)
    config, secret = tmp_path / "n1.toml", tmp_path / "secret"
    secret.write_text("0123456789abcdef0123456789abcdef")
    config.write_text(CONFIG.format(ports=[free_port(1) for _ in range(6)]))
    force = "--force-new-cluster"
    assert "no member data found" in recover(config, force, code=66)
    make(str(config))
    assert force in recover(config, code=64)
    assert "give the new cluster another cluster.name" in recover(config, force, "--yes", code=78)

    config.write_text(config.read_text().replace('"orders"', '"orders-2"'))
    # create_server sets SO_REUSEADDR: connections of an earlier test may linger on the port.
    port = int(config.read_text().rpartition(":")[2].split('"')[0])
    with socket.create_server(("127.0.0.1", port)):
        assert "n3 answers at 127.0.0.1:" in recover(config, force, "--yes", code=78)
        assert "pass --yes" in recover(config, force, "--force", code=78)
        assert "No such option" in recover(config, force, "--anyway", code=64)
    again = [force, "--yes", "--after"]
    assert "orders-2 belongs to an earlier cluster" in recover(config, *again, "orders-2", code=78)
    unconfirmed = recover(config, force, "--after", "tried", code=78)
    assert "after those of orders, tried" in unconfirmed
    assert "orders-2 begins with orders as of revision 5" in recover(
        config, *again, "tried", code=0
    )
    assert "is a cluster of n1 alone" in recover(config, force, "--yes", code=0)


def test_recover_names_the_way_out_of_damaged_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(RealDisk, "lock", lambda *_: True)
    config = tmp_path / "n1.toml"
    (tmp_path / "secret").write_text("0123456789abcdef0123456789abcdef")
    config.write_text(CONFIG.format(ports=range(8081, 8087)))
    make(str(config))
    (snapshot,) = tmp_path.glob("n1/snapshots/*.snap")
    snapshot.write_bytes(snapshot.read_bytes()[:20])
    output = recover(config, "--force-new-cluster", "--yes", code=65)
    assert all(part in output for part in ("another member", "Recover when all nodes are damaged"))
