"""`raftcoord budget`, and the Python clients with a full budget."""

from collections.abc import Iterator

import pytest
from click.testing import CliRunner

from raftcoord.cli import main
from raftcoord.cli.cluster.budget import LIMITS
from raftcoord.client import Client
from raftcoord.errors import LimitReached
from raftcoord.machine.budget import NAMES
from tests.cli.helpers import Cli, lines
from tests.client.harness import InspectedCluster
from tests.server.routes.helpers import overfill


@pytest.fixture
def cli() -> Iterator[Cli]:
    with InspectedCluster() as here:
        yield Cli(here)


def test_every_limit_has_an_option() -> None:
    assert tuple(LIMITS) == NAMES


def test_set_changes_the_limits_that_show_prints(cli: Cli) -> None:
    with Client(cli.here.address) as client:
        client.once("report", slot="monday")
    options = ("--memory", "2 GiB", "--slots", "300MB", "--transactions", "none", "--shrink")
    output = cli.run("budget", "set", *options)
    (slots,) = (line for line in lines(output) if line.startswith("slots "))
    assert " 286.1 MiB " in slots
    assert " report: " in slots
    assert "Budget: 2 GiB." in output
    assert "under pressure: yes" in output
    assert cli.run("budget") == cli.run("budget", "show") == output
    assert cli.json("budget")["memory"] == 2 << 30
    changed = cli.json("budget", "set", "--no-shrink")
    assert (changed["shrink"], changed["limits"]["transactions"]) == (False, None)


def test_zero_removes_a_limit_with_a_warning(cli: Cli) -> None:
    output = cli.run("budget", "set", "--memory", "0", "--keys", "0 MiB", "--slots", "None")
    warned = [line.split()[1] for line in lines(output) if "removes the limit" in line]
    assert warned == ["--memory", "--keys"]
    assert cli.json("budget")["memory"] is None
    assert "removes" not in cli.run("budget", "set", "--memory", "0.5G", "--keys", "default")


def test_common_options_may_precede_the_command(cli: Cli) -> None:
    done = CliRunner().invoke(main, ["--nodes", cli.here.address, "budget"])
    assert (done.exit_code, done.output) == (0, cli.run("budget"))


def test_wrong_usage_is_explained(cli: Cli) -> None:
    assert "at least one setting" in cli.run("budget", "set", code=64)
    assert "slots is 500 bytes" in cli.run("budget", "set", "--slots", "500", code=64)


def test_limit_below_the_use_is_pointed_out(cli: Cli) -> None:
    cli.here.do(overfill)
    assert "--memory is now 1 MiB, below the 1." in cli.run("budget", "set", "--memory", "1M")
    assert "! locks use 100 % of their space" in cli.run("status")


def test_missing_budget_is_shown_and_is_no_failure(cli: Cli) -> None:
    for words in (["status"], ["budget"], ["cluster", "show"]):
        assert "! the cluster has no memory budget" in cli.run(*words)


def test_python_client_does_not_retry_when_the_budget_is_full(cli: Cli) -> None:
    cli.here.do(overfill)
    with Client(cli.here.address) as client:
        for request in (
            lambda: client.once("report", slot="monday"),
            lambda: client.lock("orders").acquire(),
            lambda: client.election("mailer").lead().acquire(),
            lambda: client.ring("cache").join("a").__enter__(),
            lambda: client.transaction(["db"]).__enter__(),
        ):
            before = cli.here.do(lambda server: server.node.proposed)
            with pytest.raises(LimitReached, match="raftcoord budget set --memory SIZE"):
                request()
            assert cli.here.do(lambda server: server.node.proposed) == before + 1


def test_show_names_the_largest_identities(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "identities" not in cli.run("budget")
    with Client(cli.here.address) as client:
        begun = client._core.request("POST", "/v1/access:begin", {"identity": "shop"}).value
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL", begun["credential"])
    with Client(cli.here.address, credential=begun["credential"]) as client, client.lock("a"):
        output = cli.run("budget")
    (locks,) = (line for line in lines(output) if line.startswith("locks "))
    assert " shop: " in locks
    assert "Largest identities, in all features:\n  shop: " in output
