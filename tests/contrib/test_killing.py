"""Transfers while clients, databases and nodes are killed: no money is lost."""

from __future__ import annotations

import os
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcoord.client import Client
from raftcoord.contrib.postgres import recover
from tests.client.harness import listed_transactions
from tests.cluster.harness import LocalCluster, real_cluster, wait_for
from tests.contrib.servers import Server
from tests.project.runner import ROOT

ACCOUNTS, EACH = 50, 1_000
VICTIMS = 12 * ["client"] + 6 * ["database"] + 2 * ["leader"]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with real_cluster(tmp_path) as made:
        yield made


class TransferProcess:
    """Process that moves money."""

    def __init__(self, *arguments: str) -> None:
        self._arguments = arguments
        self.log = Path(arguments[-1])
        self.start()

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "tests.contrib.transfers", *self._arguments[:-1]],
                cwd=ROOT,
                env={**os.environ, "PYTHONPATH": str(ROOT)},
                stdout=log,
                stderr=subprocess.STDOUT,
            )

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def count(self, word: str) -> int:
        return self.log.read_text().split().count(word)


def test_no_money_is_lost_under_random_kills(cluster: LocalCluster, tmp_path: Path) -> None:
    nodes = ",".join(f"127.0.0.1:{cluster.port + number}" for number in range(3))
    servers = Server(), Server()
    for server in servers:
        server.do(
            "create table accounts as select id, %s amount from generate_series(1, %s) id",
            EACH,
            ACCOUNTS,
        )
        server.do("create table moves (word text primary key, amount int)")
    transfers = TransferProcess(nodes, *(server.dsn for server in servers), str(tmp_path / "log"))
    chance = random.Random(7)
    try:
        for victim in chance.sample(VICTIMS, len(VICTIMS)):
            done = transfers.count("done") + chance.randrange(1, 8)
            wait_for(lambda done=done: transfers.count("done") >= done, "transfers", 60)
            time.sleep(chance.random() * 0.03)  # any point within a transfer
            if victim == "client":
                transfers.kill()
                transfers.start()
            elif victim == "database":
                server = chance.choice(servers)
                server.kill()
                server.start()
            else:
                cluster.run("kill", cluster.status()["leader"])
            with Client(nodes) as client:
                for server in servers:
                    with server.connect() as connection:
                        assert not any(part.needs_help for part in recover(client, connection))
        transfers.kill()
        with Client(nodes) as client:
            for server in servers:
                with server.connect() as connection:
                    wait_for(lambda: not recover(client, connection), "all is finished")
            assert listed_transactions(client, "?state=committed") == []
        assert [server.prepared() for server in servers] == [[], []]
        east, west = (dict(server.do("select word, amount from moves")) for server in servers)
        assert east == west, "a transfer is in one database only"
        assert len(east) >= transfers.count("done"), "a transfer that was done is gone"
        sums = [server.do("select sum(amount) from accounts")[0][0] for server in servers]
        moved = sum(east.values())
        assert sums == [ACCOUNTS * EACH - moved, ACCOUNTS * EACH + moved]
    finally:
        transfers.kill()
        for server in servers:
            server.close()
