"""`raftcoord serve`: options, and one-line errors for invalid configurations."""

from typing import Any

import pytest
from click.testing import CliRunner

import raftcoord.cli
import raftcoord.cli.node
from raftcoord.server.config.config import Config


@pytest.fixture
def ran(monkeypatch: pytest.MonkeyPatch) -> list[tuple[Config, str]]:
    """Record the configurations that `serve` would run."""
    started: list[tuple[Config, str]] = []

    def run(config: Config, start: str) -> int:
        started.append((config, start))
        return 0

    monkeypatch.setattr(raftcoord.cli.node, "run", run)
    return started


def serve(*arguments: str) -> Any:
    return CliRunner().invoke(raftcoord.cli.main, ["serve", *arguments])


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--config", "nowhere.toml"], "nowhere.toml"),
        (["--dev", "--port", "many"], "http.port"),
        (["--dev", "--port", "0"], "http.port"),
        (["--dev", "--cluster-name", "x"], "cluster.name"),
        (["--dev", "--config", "x.toml"], "config"),
        (["--init", "--join"], "mutually exclusive"),
        (["--init", "--auto"], "--auto cannot be used"),
        (["--dev", "--limits-patience", "1", "--limits-target-latency", "2"], "its alias"),
        ([], "cluster.members"),
    ],
)
def test_a_wrong_configuration_is_one_sentence(
    ran: list[tuple[Config, str]], arguments: list[str], message: str
) -> None:
    result = serve(*arguments)
    assert result.exit_code == 78
    assert message in result.output
    assert len(result.output.strip().splitlines()) == 1
    assert ran == []


def test_dev_mode_initializes_its_cluster(ran: list[tuple[Config, str]]) -> None:
    assert serve("--dev", "--port", "9090", "--data", "somewhere").exit_code == 0
    config, start = ran[0]
    assert (config.http.port, config.data, start) == (9090, "somewhere", "init")
    assert len(config.peers.secret) >= 32


def test_dev_mode_reads_the_environment_and_flags(
    ran: list[tuple[Config, str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a container, for example, the node must listen on more than loopback."""
    monkeypatch.setenv("RAFTCOORD_HTTP_HOST", "0.0.0.0")
    monkeypatch.setenv("RAFTCOORD_HTTP_PORT", "9090")
    monkeypatch.setenv("RAFTCOORD_NODE_ID", "n1")
    refused = serve("--dev")
    assert (refused.exit_code, "allow_plaintext" in refused.output) == (78, True)
    assert serve("--dev", "--allow-plaintext", "--port", "9191").exit_code == 0
    config, _ = ran[0]
    assert (config.http.host, config.http.port, config.id) == ("0.0.0.0", 9191, "dev")
    assert config.peers.host == "127.0.0.1"


@pytest.mark.parametrize(
    ("arguments", "start"), [([], "normal"), (["--init"], "init"), (["--join"], "join")]
)
def test_flags_select_the_start_mode(
    ran: list[tuple[Config, str]], tmp_path: Any, arguments: list[str], start: str
) -> None:
    (tmp_path / "secret").write_text("0123456789abcdef")
    (tmp_path / "n1.toml").write_text(
        '[node]\nid = "n1"\ndata = "n1"\n[peers]\nsecret_file = "secret"\n'
        '[cluster]\nname = "t"\n[cluster.members.n1]\n'
        'peer = "127.0.0.1:18080"\nhttp = "127.0.0.1:8080"\n'
    )
    flags = ["--config", str(tmp_path / "n1.toml"), "--http-port", "8888", *arguments]
    result = serve(*flags, "--no-http-simple-protocol")
    assert result.exit_code == 0, result.output
    config, how = ran[0]
    assert (config.http.port, config.http.simple, how) == (8888, False, start)


@pytest.mark.parametrize(
    ("alias", "flag", "value"),
    [
        ("--limits-patience", "--limits-target-latency", "100ms"),
        ("--limits-commands", "--limits-max-pending-commands", "100"),
        ("--limits-waiting", "--limits-max-lock-waiters", "100"),
    ],
)
def test_an_alias_flag_works_but_is_not_listed(
    ran: list[tuple[Config, str]], alias: str, flag: str, value: str
) -> None:
    for arguments in ((alias, value), (flag, value), ()):
        assert serve("--dev", *arguments).exit_code == 0
    by_alias, by_flag, default = (config.limits for config, _ in ran)
    assert by_alias == by_flag != default
    usage = serve("--help").output
    assert flag in usage
    assert alias not in usage


def test_help_names_every_key() -> None:
    message = serve("--help").output
    for flag in ("--config", "--init", "--join", "--dev", "--http-port", "--raft-heartbeat"):
        assert flag in message


def test_help_shows_defaults() -> None:
    text = " ".join(serve("--help").output.split())
    assert "listen port for clients [default: 8080]" in text
    assert "serve /lock and /transaction [default: true]" in text
    assert "disables the limit [default: 0]" in text
