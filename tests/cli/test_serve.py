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


@pytest.mark.parametrize("name", ["patience", "commands", "waiting"])
def test_an_unknown_limit_starts_no_node(
    ran: list[tuple[Config, str]], monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    by_flag = serve("--dev", f"--limits-{name}", "100")
    assert by_flag.exit_code != 0
    assert "No such option" in by_flag.output

    variable = f"RAFTCOORD_LIMITS_{name.upper()}"
    monkeypatch.setenv(variable, "100")
    by_variable = serve("--dev")
    assert by_variable.exit_code == 78
    assert f"{variable} (environment): is unknown" in by_variable.output
    assert not ran


def test_help_names_every_key() -> None:
    message = serve("--help").output
    for flag in ("--config", "--init", "--join", "--dev", "--http-port", "--raft-heartbeat"):
        assert flag in message


def test_help_shows_defaults() -> None:
    text = " ".join(serve("--help").output.split())
    assert "listen port for clients [default: 8080]" in text
    assert "serve /lock and /transaction [default: true]" in text
    assert "disables the limit [default: 0]" in text
