"""Commands print complete lists, escape names, and report the most informative error."""

import json
import ssl
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from socketserver import ThreadingTCPServer
from threading import Thread
from typing import Any

import pytest
from click.testing import CliRunner

from cluster.harness.waiting import wait_for
from raftcoord.cli import main
from raftcoord.cli.cluster import members
from raftcoord.cli.cluster.asking import ask_members
from raftcoord.cli.cluster.reports import distinct_records
from raftcoord.cli.rings import command as rings
from raftcoord.cli.shared.common import show
from raftcoord.client import Change, Client
from raftcoord.commands import AcquireLock
from raftcoord.local.data.layout import free_port
from raftcoord.server.operations.health_problems import HealthProblem, report
from tests.certificates import CertificateFolder
from tests.cli.helpers import Cli
from tests.client.harness import InspectedCluster
from tests.server.operations.health_helpers import DOWN, configure
from tests.server.operations.members_helpers import status
from tests.server.operations.stuck_sagas import apply

NAME = "a\u202e\u2028\u2066b"
TEXT = "\x9b\x7f\x1b" + NAME


@pytest.fixture
def cli() -> Iterator[Cli]:
    with InspectedCluster() as here:
        yield Cli(here)


def put(cli: Cli, *targets: str, body: object = None) -> int:
    """Send PUT requests to a ring, and return its last version."""
    with cli.here.client() as client:
        replies = [client._core.request("PUT", target, body or {}) for target in targets]
    return replies[-1].value["version"]


def test_ring_plan_shows_all_pages_of_one_version(cli: Cli, monkeypatch) -> None:
    put(cli, "/v1/rings/r", body={"virtual_nodes": 1024})
    before = put(cli, *(f"/v1/rings/r/members/old{number}" for number in range(3)))
    put(cli, *(f"/v1/rings/r/members/new{number}" for number in range(3)))
    assert len(cli.run("ring", "plan", "r", str(before)).splitlines()) > 1_001
    get = rings.get

    def get_and_change(client: object, target: str) -> object:
        found = get(client, target)
        put(cli, "/v1/rings/r/members/late")
        return found

    monkeypatch.setattr(rings, "get", get_and_change)
    plan = cli.json("ring", "plan", "r", str(before))
    assert sum(one["share"] for one in plan["ranges"]) == pytest.approx(plan["share"])
    assert (plan["next"], "late" in str(plan)) == (None, False)


def test_ring_ls_shows_the_settings(cli: Cli) -> None:
    put(cli, "/v1/rings/r", body={"hash": "xxh64", "virtual_nodes": 7})
    version = put(cli, "/v1/rings/r/members/m")
    row = cli.run("ring", "ls").splitlines()[1]
    assert row.split() == ["r", str(version), "xxh64", "1", "7", "1", "no"]


def test_cut_lists_of_holders_and_waiters_are_marked(cli: Cli) -> None:
    def fill(server: object) -> None:
        for number in range(1_001):
            apply(server, AcquireLock("read", f"h{number}", ttl=60_000, mode="shared"))
        for number in range(6):
            apply(server, AcquireLock("write", f"w{number}", ttl=60_000, wait=60_000))

    cli.here.do(fill)
    listed = cli.run("lock", "ls")
    assert ("h15, and more" in listed, "w3, and 2 more" in listed) == (True, True)
    assert "only the first holders" in cli.run("lock", "ls", "--json")
    assert "only the first 1000 holders" in cli.run("lock", "get", "read")
    assert "only the first" not in cli.run("lock", "get", "write")
    assert "repeat the command" in cli.run("lock", "release", "read")
    assert "repeat the command" not in cli.run("lock", "release", "read")


def test_a_closed_lock_shows_when_it_opens(cli: Cli) -> None:
    with cli.here.client() as client, client.lock("a", hold_at_least=600):
        assert "opens in" not in cli.run("lock", "ls")
    assert all("opens in (s)" in cli.run("lock", command, "a") for command in ("ls", "get"))


def test_names_are_escaped_and_json_keeps_its_value(cli: Cli) -> None:
    with cli.here.client() as client:
        client.lock(NAME, meta={"note": TEXT}).acquire()
        client._core.request("POST", "/v1/transactions", {"participants": [NAME], "timeout": 60})
        outputs = [
            cli.run("lock", "ls"),
            cli.run("lock", "ls", "--json"),
            cli.run("lock", "get", NAME),
            cli.run(
                "lock", "run", NAME, "--wait", "0", "--nodes", cli.here.address, "true", code=75
            ),
            cli.run("lock", "release", f"free{NAME}", code=1),
            cli.run("election", "depose", NAME, code=1),
            cli.run("ring", "members", NAME, code=1),
            cli.run("tx", "ls"),
        ]
    for output in outputs:
        assert output.isascii(), output
        assert ("\\u202e" in output, "\x7f" in output) == (True, False)
    (lock,) = json.loads(outputs[1])
    assert (lock["name"], lock["holders"][0]["meta"]) == (NAME, {"note": TEXT})


@pytest.mark.parametrize("flags", [(), ("--json",)])
def test_status_fails_without_a_majority(cli: Cli, flags: tuple[str, ...]) -> None:
    isolated = status(peers={"n2": DOWN, "n3": DOWN})
    for known in (isolated, replace(isolated, role="candidate", leader=None, ready=False)):
        cli.here.do(lambda server, known=known: configure(server, status=lambda: known))
        assert "n2 is not connected" in cli.run("status", *flags, code=69)


def test_a_rejected_credential_is_reported_although_another_node_is_down(
    cli: Cli, tmp_path: Path
) -> None:
    cli.run("access", "begin")
    nodes = [cli.here.address, f"127.0.0.1:{free_port(1)}"]
    for order in (nodes, nodes[::-1]):
        for words in (["snapshot", "save", str(tmp_path / "backup")], ["status"]):
            done = CliRunner().invoke(main, [*words, "--nodes", ",".join(order)])
            assert (done.exit_code, "credential" in done.output) == (77, True), done.output


def test_the_failure_of_each_unreachable_node_is_reported(tmp_path: Path) -> None:
    nodes = [f"127.0.0.1:{free_port(1)}" for _ in range(2)]
    words = ["snapshot", "save", str(tmp_path / "backup"), "--nodes", ",".join(nodes)]
    done = CliRunner().invoke(main, words)
    assert (done.exit_code, all(node in done.output for node in nodes)) == (69, True)


def test_problems_are_compared_by_code_and_subject() -> None:
    lags = [HealthProblem("member-lags", member=one, count=n) for one in "ab" for n in (1, 2)]
    backups = [HealthProblem("backup-overdue", seconds=seconds) for seconds in (8, 9)]
    views = [report(backups[:1], []), report([*lags, backups[1]], [])]
    found = [record["text"] for record in distinct_records(views, "problem")]
    assert found == [backups[0].text, lags[0].text, lags[2].text]


@pytest.mark.parametrize("flags", [(), ("--json",)])
def test_watch_escapes_names(cli: Cli, flags: tuple[str, ...], monkeypatch) -> None:
    change = Change(revision=1, kind="lock.granted", path=f"locks/{NAME}", data={"meta": TEXT})
    monkeypatch.setattr(Client, "watch", lambda *_, **__: (one for one in [change]))
    output = cli.run("watch", *flags).removesuffix("\n")
    assert (output.isprintable(), "locks/a\\u202e" in output) == (True, True)


def test_a_member_with_an_expired_certificate_is_a_problem(tmp_path: Path) -> None:
    """Its peer connections stay open, so the other nodes report nothing."""
    files = CertificateFolder(tmp_path).wrong("expired")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files.cert, files.key)

    def handshake(connection: Any, *_: object) -> None:
        with suppress(OSError):
            tls.wrap_socket(connection, server_side=True).close()

    with ThreadingTCPServer(("127.0.0.1", 0), handshake) as node:
        Thread(target=node.serve_forever, args=(0.01,), daemon=True).start()
        member = {"id": "n1", "http": f"127.0.0.1:{node.server_address[1]}"}
        with Client(f"https://{member['http']}", ca=files.ca) as client:

            def problems() -> str:
                responses = ask_members(client, "/v1/cluster", members._addresses)
                responses.views["n2"] = {"node": "n2", "leader": "n2", "term": 1, "members": []}
                return str(list(members._unanswered_problems(member, responses)))

            wait_for(lambda: "has expired" in problems(), "the certificate is reported")
        node.shutdown()


def test_table_aligns_wide_characters(capsys: pytest.CaptureFixture[str]) -> None:
    show(["漢字", "abc"], False, {"a": str, "b": len})
    assert capsys.readouterr().out.splitlines() == ["a     b", "漢字  2", "abc   3"]
