"""Exit status of commands behind a proxy that loses responses."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftcoord.cli import main
from raftcoord.cli.shared import common
from raftcoord.client import Client
from raftcoord.testing.server import InMemoryServer
from tests.client.harness import InspectedCluster
from tests.client.proxy import FaultyProxy

UNAVAILABLE, UNKNOWN = 69, 75


@pytest.fixture
def here() -> Iterator[InspectedCluster]:
    """Yield a node with a held lock `a`, an open transaction and a role."""
    with InspectedCluster() as opened, opened.client() as client:
        client.lock("a", ttl=60).acquire()
        client._core.request("POST", "/v1/transactions", {"participants": ["db"], "timeout": 60})
        client._core.request("PUT", "/v1/roles/old", {"rules": []})
        yield opened


@pytest.fixture
def proxy(here: InspectedCluster) -> Iterator[FaultyProxy]:
    with FaultyProxy(here.address) as opened:
        yield opened


def number(here: InspectedCluster, table: Callable[[InMemoryServer], dict[int, object]]) -> str:
    """Return the only key of a table."""
    (found,) = here.do(lambda server: list(table(server)))
    return str(found)


COMMANDS: dict[str, Callable[[InspectedCluster], list[str]]] = {
    "lock release": lambda here: ["a"],
    "session end": lambda here: [number(here, lambda server: server.machine.sessions.table.rows)],
    "tx resolve": lambda here: [
        number(here, lambda server: server.machine.transactions.table.rows),
        "rollback",
    ],
    "access role": lambda here: ["old", "--delete"],
    "access identity": lambda here: ["w", "--role", "old"],
}


def run(proxy: FaultyProxy, words: list[str]) -> tuple[int, str]:
    done = CliRunner().invoke(main, [*words, "--nodes", proxy.address])
    return done.exit_code, done.output


@pytest.mark.parametrize("name", COMMANDS)
def test_a_command_that_was_executed_succeeds(
    here: InspectedCluster, proxy: FaultyProxy, name: str
) -> None:
    proxy.fail_first("error page")
    code, output = run(proxy, [*name.split(), *COMMANDS[name](here)])
    assert code == 0, output


@pytest.mark.parametrize("name", COMMANDS)
def test_a_command_without_any_answer_has_an_unknown_outcome(
    here: InspectedCluster, proxy: FaultyProxy, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(common, "Client", partial(Client, retry_timeout=0.3))
    proxy.fail_writes("error page")
    code, output = run(proxy, [*name.split(), *COMMANDS[name](here)])
    assert code == UNKNOWN, output
    assert "it may have been executed" in output


def test_a_lost_first_credential_points_to_the_operator_credential(proxy: FaultyProxy) -> None:
    proxy.fail_writes("error page")
    code, output = run(proxy, ["access", "begin"])
    assert code == UNKNOWN
    assert "the credential that `raftcoord access operator` prints" in output


def test_a_login_page_is_no_backup(proxy: FaultyProxy, tmp_path: Path) -> None:
    proxy.plan = lambda method, path: "login page"
    code, output = run(proxy, ["snapshot", "save", str(tmp_path / "backup")])
    assert code == UNAVAILABLE
    assert "HTTP 200 (text/html) came from a proxy" in output
    assert not list(tmp_path.iterdir())
