"""Client names are labels: other clients see them, and they confer no ownership."""

import asyncio
import subprocess
import sys
from typing import Any

import pytest

from raftcoord.client import Client, Malformed
from tests.client.harness import InspectedCluster
from tests.client.proxy import FaultyProxy
from tests.project.runner import ROOT


@pytest.mark.parametrize("name", ["worker-7", "仓库 ü" * 11])
def test_clients_with_one_name_exclude_each_other(cluster: InspectedCluster, name: str) -> None:
    with (
        FaultyProxy(cluster.address) as proxy,  # plain HTTP: the name is part of a header
        Client(proxy.address, name=name) as first,
        cluster.client(name=name) as second,
    ):
        assert [bool(each.once("report", slot="1")) for each in (first, second)] == [True, False]
        with first.lock("a", reentrant=True), first.transaction(["db"]) as transaction:
            transaction.vote("db")
            assert second.lock("a", reentrant=True).try_lock() is None
            assert second.lock("a").contenders()["holders"][0]["owner"].startswith(f"{name}/")


@pytest.mark.parametrize(("name", "expected"), [(None, "default"), ("given", "given")])
def test_the_argument_overrides_the_variable(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch, name: str | None, expected: str
) -> None:
    monkeypatch.setenv("RAFTCOORD_CLIENT_NAME", "default")

    async def check() -> None:
        async with cluster.async_client(name=name) as client, client.lock("a"):
            (holder,) = (await client.lock("a").contenders())["holders"]
            assert holder["owner"].startswith(f"{expected}/")

    asyncio.run(check())


def test_lock_run_takes_a_name(cluster: InspectedCluster) -> None:
    cli = [sys.executable, "-m", "raftcoord", "--nodes", cluster.address]
    command = [*cli, "--client-name", "cron", "lock", "run", "a", *cli, "lock", "ls"]
    assert " cron/" in subprocess.check_output(command, cwd=ROOT, text=True, timeout=60)


@pytest.mark.parametrize("name", [7, "a\nb", "ü" * 51, "\udce4"])
def test_invalid_names_are_rejected(name: Any) -> None:
    with pytest.raises(Malformed, match="name"):
        Client(name=name)
