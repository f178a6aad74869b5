"""Commands that inspect and change a cluster's state."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from click import unstyle
from click.testing import CliRunner

from cluster.harness.waiting import wait_for
from raftcoord.cli import main
from raftcoord.cli.shared import common
from raftcoord.client import Client
from raftcoord.client.transport.addresses import check_credential
from raftcoord.local.data.layout import free_port
from tests.cli.helpers import Cli
from tests.client.harness import InspectedCluster


@pytest.fixture
def cli() -> Iterator[Cli]:
    """Yield a runner for a server with a held lock, an election, a ring and a transaction."""
    with InspectedCluster() as here, Client(here.address) as client:
        client.lock("orders/42", meta={"for": "ship"}).acquire()
        client.election("mailer").lead(value=7).acquire()
        client._core.request("PUT", "/v1/rings/cache/members/m1", {"zone": "a"})
        with client.transaction(["db"]) as transaction:
            transaction.vote("db")
        yield Cli(here)


def test_status(cli: Cli) -> None:
    assert "n1" in cli.run("status")
    assert cli.json("status")[0]["role"] == "leader"


def test_a_malformed_credential_is_one_sentence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL", "a b")
    done = CliRunner().invoke(main, ["status"])
    assert (done.exit_code, done.output) == (
        64,
        "raftcoord: the credential contains invalid characters\n",
    )


def test_credential_may_begin_with_a_byte_order_mark() -> None:
    assert check_credential("\ufeffabc.def\r\n") == "abc.def"


def test_invalid_durations_and_names_are_usage_errors(cli: Cli) -> None:
    for option in ("--ttl", "--wait", "--at-least"):
        for value in ("10x", "1h30", "1,5s", "", "nan", "-1", "-1m"):
            stdout = cli.run("lock", "run", "a", f"{option}={value}", "true", code=64)
            assert f"Invalid value for '{option}': it is '{value}'; allowed: 0 or more" in stdout
    name = "t\udce4glich"  # from an argument in Latin-1
    for words in (("lock", "get", name), ("ring", "get", "cache", name), ("watch", name)):
        assert cli.run(*words, code=64) == f"raftcoord: {WRONG[words[0]]}"


WRONG = {
    "lock": "'t\\udce4glich' is not valid UTF-8\n",
    "ring": "'t\\udce4glich' is not valid UTF-8\n",
    "watch": "prefix 't\\udce4glich' is not valid UTF-8\n",
}


def test_locks(cli: Cli) -> None:
    assert "orders/42" in cli.run("lock", "ls")
    assert cli.json("lock", "ls", "none/") == []
    (holder,) = cli.json("lock", "get", "orders/42")["holders"]
    assert holder["meta"] == {"for": "ship"}
    assert str(holder["token"]) in cli.run("lock", "get", "orders/42")
    cli.run("lock", "release", "orders/42")
    assert cli.json("lock", "get", "orders/42")["holders"] == []
    assert "orders/42" in cli.run("lock", "get", "orders/42")


def test_elections_rings_and_sessions(cli: Cli) -> None:
    assert cli.json("election", "get", "mailer")["value"] == 7
    assert "mailer" in cli.run("election", "ls")
    assert cli.json("ring", "ls")[0]["name"] == "cache"
    assert "m1" in cli.run("ring", "members", "cache")
    assert cli.json("ring", "get", "cache", "user:7")["members"] == ["m1"]
    assert cli.json("ring", "plan", "cache", "1")["ranges"] == []
    (session,) = cli.json("session", "ls")
    held = [line.split()[:3] for line in cli.run("session", "get", str(session["id"])).splitlines()]
    assert held[1:] == [["holds", "lock", "orders/42"], ["leads", "election", "mailer"]]
    cli.run("session", "end", str(session["id"]))
    assert cli.json("session", "ls") == []


def test_transactions(cli: Cli) -> None:
    (shown,) = cli.json("tx", "ls", "--state", "committed")
    assert "db: commit" in cli.run("tx", "show", str(shown["id"]))
    cli.run("tx", "resolve", str(shown["id"]), "forget")
    assert cli.json("tx", "show", str(shown["id"]))["state"] == "finished"


def test_errors_are_one_sentence_with_the_exit_status_of_their_kind(cli: Cli) -> None:
    assert cli.run("ring", "members", "none", code=1).startswith("raftcoord: ")
    done = CliRunner().invoke(main, ["lock", "ls", "--nodes", "a/b"])
    assert (done.exit_code, done.output.count("\n")) == (64, 1)


def test_status_lists_a_node_that_is_down(cli: Cli) -> None:
    down = f"127.0.0.1:{free_port(1)}"
    for nodes, code in ((down, 69), (f"{down},{cli.here.address}", 0)):
        done = CliRunner().invoke(main, ["status", "--json", "--nodes", nodes])
        assert (done.exit_code, json.loads(done.output)[0]["role"]) == (code, "does not answer")


def test_common_options_may_precede_the_command(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTCOORD_NODES", "not/used")
    for line, code, expected in (
        ("--nodes {} --json lock ls", 0, '"orders/42"'),
        ("--json lock --nodes={} get orders/42", 0, '"orders/42"'),
        ("--nodes not/used lock ls --nodes {}", 0, "orders/42"),
        ("--nodes {} --ca none.pem lock ls", 64, "ca is given"),
        ("--nodes {} lock --help", 0, "Commands:"),
        ("--nodes {} lok ls", 64, "No such command 'lok'"),
        ("--nodes {} certs init", 64, "No such option"),
        ("lock --nodes", 64, "requires an argument"),
    ):
        done = CliRunner().invoke(main, line.format(cli.here.address))
        assert (done.exit_code, expected in done.output) == (code, True), done.output


def test_depose_a_leader_and_delete_a_ring(cli: Cli) -> None:
    token = cli.json("election", "get", "mailer")["leader"]["token"]
    assert "that token" in cli.run("election", "depose", "mailer", f"--token={token + 1}", code=1)
    assert cli.json("election", "depose", "mailer")["token"] == token
    assert "has no leader" in cli.run("election", "depose", "mailer", code=1)
    cli.run("ring", "delete", "cache")
    assert cli.json("ring", "ls") == []
    assert "cache" in cli.run("ring", "delete", "cache", code=1)


def test_a_waiter_is_shown_by_name(cli: Cli) -> None:
    with ThreadPoolExecutor() as pool, cli.here.client(name="packer") as client:
        pool.submit(client.lock("orders/42").acquire)
        wait_for(lambda: "packer/" in cli.run("lock", "ls"), "the client waits")
        assert "1 waiting; next: packer/" in cli.run("lock", "get", "orders/42")
        assert "packer" in cli.run("session", "ls")


@pytest.mark.parametrize(
    ("width", "expected"),
    [(80, ["a     b", "订单  [b]45678"]), (11, ["a     b", "订单  [b]45", "      678"])],
)
def test_tables_fit_the_terminal(
    width: int,
    expected: list[str],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("COLUMNS", str(width))
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    common.show({}, False, {"a": lambda _: "订单", "b": lambda _: "[b]45678"})
    assert [line.rstrip() for line in unstyle(capsys.readouterr().out).splitlines()] == expected
