"""What the cluster shows of a worker's failing relays, and a worker at a full cluster."""

import sqlite3
from contextlib import closing
from pathlib import Path
from urllib.request import urlopen

import pytest

from raftcoord.cli.worker import announcement
from raftcoord.client import Client, Saga
from raftcoord.client.extensions import request
from raftcoord.contrib import sql
from tests.cli.fixtures import admin, cli, client, credential_of
from tests.cli.helpers import Cli, lines
from tests.cli.workers import workers_in
from tests.cluster.harness import wait_for

__all__ = ["admin", "cli", "client"]
APP = """
from raftcoord import Saga
from raftcoord.cli.worker import announcement, relays

announcement.RENEWAL_INTERVAL = relays.FAILING_AFTER = relays.RECONNECT = 0.05
order = Saga("order")
order.step(lambda message: None, name="first")
"""
ORDER = Saga("order")
ORDER.step(print, name="first")


def problems(client: Client) -> list[dict[str, object]]:
    records = request(client, "GET", "/v1/cluster").value["problem_records"]
    return [each["subject"] | each["figures"] for each in records if each["code"] == "relays-fail"]


def gauge(cli: Cli) -> float:
    with urlopen(f"http://{cli.here.address}/metrics") as response:
        return float(response.read().partition(b"\nraftcoord_relays_failing ")[2].split()[0])


def place_order(folder: Path) -> None:
    with closing(sqlite3.connect(folder / "shop.db", timeout=60)) as db:
        sql.setup(db)
        sql.saga(db, ORDER, key="1")
        db.commit()


@pytest.mark.slow
def test_relay_that_cannot_connect_is_shown_until_it_can(
    cli: Cli, client: Client, tmp_path: Path
) -> None:
    (tmp_path / "app.py").write_text(APP)
    with workers_in(tmp_path, cli.here.address) as start:
        worker = start("app:order", "--database", "sqlite:///shop.db")
        worker.expect("cannot connect")
        (problem,) = wait_for(lambda: problems(client), "the problem")
        assert (problem["count"], problem["database"], gauge(cli)) == (1, "--database 1", 1)
        header, row = lines(cli.run("workers"))
        assert (header.endswith("failing relays"), row.endswith("--database 1")) == (True, True)
        place_order(tmp_path)
        wait_for(lambda: not problems(client), "its end")
        assert (gauge(cli), [each["failing_relays"] for each in cli.json("workers")]) == (0, [[]])


def test_failing_relays_fit_and_are_named_only_to_readers_of_sessions(
    cli: Cli, admin: Client
) -> None:
    for malformed in "x", {"failing_relays": "x"}, {"failing_relays": [7]}:
        request(admin, "POST", "/v1/sessions", {"ttl": 60, "meta": {"worker": malformed}})
    sagas = [Saga(f"{number:0200}") for number in range(30)]
    with announcement.announced(admin, None, sagas, 1, lambda: ["shop", "x" * 9_999]):
        (problem,) = wait_for(lambda: problems(admin), "the problem")
        with cli.here.client(credential=credential_of(admin, "watch", "read cluster")) as monitor:
            (hidden,) = problems(monitor)
    assert (problem["count"], problem["database"]) == (2, "shop")
    assert (hidden["count"], "shop" in str(hidden)) == (2, False)


@pytest.mark.slow
def test_worker_at_a_full_cluster_goes_on_when_there_is_room(
    cli: Cli, client: Client, tmp_path: Path
) -> None:
    (tmp_path / "app.py").write_text(APP)
    place_order(tmp_path)
    for number in range(600):
        request(client, "POST", "/v1/sessions", {"ttl": 600, "meta": {"n": f"{number:02000}"}})
    request(client, "POST", "/v1/budget", {"memory": "1M"})
    with workers_in(tmp_path, cli.here.address) as start:
        worker = start("app:order", "--database", "sqlite:///shop.db", "--log-level", "info")
        worker.expect("the list of workers may lack this one")
        worker.expect("raftcoord.relay")
        assert (cli.json("workers"), ORDER.get(client, "1")) == ([], None)
        request(client, "POST", "/v1/budget", {"memory": "1G"})
        assert wait_for(lambda: ORDER.get(client, "1"), "the run").wait(60) == "commit"
        wait_for(lambda: any(each["version"] for each in cli.json("workers")), "the announcement")
        worker.stop()
        assert worker.process.wait(60) == 0
