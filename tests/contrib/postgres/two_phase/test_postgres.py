"""Transactions across two PostgreSQL servers. `sql/` has the cases that all databases share."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from click.testing import CliRunner, Result
from psycopg.rows import dict_row

from raftcoord.cli import main as cli
from raftcoord.client import Client, Misused
from raftcoord.contrib.postgres.drivers.psycopg3 import Psycopg
from raftcoord.contrib.sql import recover, transaction
from raftcoord.contrib.sql.blocking import complete
from raftcoord.contrib.sql.identity import gid_of, prefix_of
from raftcoord.errors import (
    Malformed,
    TransactionDecided,
)
from raftcoord.testing import MemoryCluster
from tests.contrib.harness.parts import (
    Branch,
    make_ready,
)
from tests.contrib.harness.servers import Server, programs
from tests.project.leftovers import unfinished
from tests.project.reader import Reader, code_blocks, examples

Connection = psycopg.Connection


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[Server, Server]]:
    """Provide two servers, each with a table of accounts."""
    made = Server(), Server()
    for server in made:
        server.do("create table accounts (id int primary key, amount int check (amount >= 0))")
    yield made
    for server in made:
        server.close()


class Bank:
    """One account in each of two databases, both with an amount of 100."""

    def __init__(self, servers: tuple[Server, Server], client: Client) -> None:
        self.servers = servers
        self.client = client
        for server in servers:
            server.do("truncate accounts")
            server.do("insert into accounts values (1, 100)")
        self.east, self.west = (server.connect() for server in servers)

    @property
    def databases(self) -> dict[str, Connection]:
        return {"east": self.east, "west": self.west}

    def move(self, amount: int) -> None:
        self.east.execute("update accounts set amount = amount - %s", [amount])
        self.west.execute("update accounts set amount = amount + %s", [amount])

    def amounts(self) -> list[int]:
        return [server.do("select amount from accounts")[0][0] for server in self.servers]

    def prepared(self) -> list[str]:
        return [gid for server in self.servers for gid in server.prepared()]

    def gid(self, number: int, participant: str) -> str:
        return gid_of(prefix_of(self.client), number, participant)

    def recover(self) -> list[str]:
        return [
            part.outcome for each in (self.east, self.west) for part in recover(self.client, each)
        ]

    def close(self) -> None:
        for server, connection in zip(self.servers, (self.east, self.west), strict=True):
            connection.close()
            server.roll_back_prepared()


@pytest.fixture
def bank(servers: tuple[Server, Server], raftcoord_client: Client) -> Iterator[Bank]:
    """Provide new accounts and a new cluster."""
    made = Bank(servers, raftcoord_client)
    yield made
    made.close()


def test_a_swallowed_sql_error_rolls_back_everywhere(bank: Bank) -> None:
    with pytest.raises(psycopg.errors.InFailedSqlTransaction):
        with transaction(bank.client, bank.databases):
            bank.west.execute("update accounts set amount = amount + 30")
            with pytest.raises(psycopg.Error):
                bank.east.execute("update accounts set amount = amount - 101")
    assert (bank.amounts(), bank.prepared()) == ([100, 100], [])


def test_a_rollback_reply_to_prepare_is_an_error(bank: Bank) -> None:
    """In a failed transaction, PREPARE TRANSACTION returns ROLLBACK instead of an error."""
    with pytest.raises(psycopg.errors.DivisionByZero):
        bank.east.execute("select 1 / 0")
    with pytest.raises(TransactionDecided, match="the database replied ROLLBACK"):
        complete(Psycopg(bank.east).prepare_part("a name"))


def test_the_documented_examples_run(
    bank: Bank, raftcoord_cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The later examples of the reference continue its first program."""
    monkeypatch.setenv("PGUSER", "postgres")
    monkeypatch.setenv("PGHOST", str(bank.servers[0].folder))
    monkeypatch.setenv("PATH", str(programs()), prepend=os.pathsep)
    address = raftcoord_cluster.address
    reader = Reader(tmp_path, int(address.rpartition(":")[2]))
    reader.follow(*code_blocks("reference/databases.md")[0])
    run: dict[str, Any] = {}
    for code in examples("docs/reference/databases.md"):
        if "flask" not in code:
            exec(code.replace("localhost:8080", address), run)
    assert run["stock"].execute("select pieces from parts").fetchall() == [(2,)]
    assert run["orders"].execute("select id from orders").fetchall() == [(42,), (43,), (44,)]
    assert unfinished(raftcoord_cluster.address) == []
    for name in ("orders", "stock", "client"):
        run[name].close()
    for engine in run["engines"]:
        engine.dispose()
    with pytest.raises(Malformed, match="is not a connection of psycopg"):
        with transaction(bank.client, {"east": object()}):
            pass


def test_the_command_recovers(bank: Bank, raftcoord_cluster: MemoryCluster) -> None:
    def command(dsn: str) -> Result:
        args = ["tx", "recover", "--dsn", dsn, "--nodes", raftcoord_cluster.address]
        return CliRunner().invoke(cli, [*args, "--json"])

    make_ready(bank.east)
    with bank.client.transaction(["east"]) as begun:
        part = Branch(bank.east, bank.gid(begun.id, "east"))
        part.begin()
        part.prepare()
        begun.vote("east")
    done = command(bank.servers[0].dsn)
    assert (done.exit_code, json.loads(done.output)[0]["outcome"]) == (0, "committed")
    lost = Branch(bank.east, bank.gid(99, "east"))
    lost.begin()
    lost.prepare()
    assert command(bank.servers[0].dsn).exit_code == 1
    nowhere = command("host=/nowhere")
    assert nowhere.exit_code == 69
    assert nowhere.output.startswith("raftcoord: recovery failed")
    assert nowhere.output.count("\n") == 1


def test_a_failed_prepare_rolls_back_everywhere(bank: Bank) -> None:
    bank.west.execute("create table pairs (id int unique deferrable initially deferred)")
    bank.west.commit()
    with pytest.raises(psycopg.errors.UniqueViolation):
        with transaction(bank.client, bank.databases):
            bank.move(30)
            bank.west.execute("insert into pairs values (1), (1)")
    assert (bank.amounts(), bank.prepared()) == ([100, 100], [])
    with pytest.raises(KeyboardInterrupt):
        with transaction(bank.client, bank.databases):
            bank.move(30)
            raise KeyboardInterrupt
    with transaction(bank.client, bank.databases):  # the connections are usable again
        bank.move(1)
    assert bank.amounts() == [99, 101]


@pytest.mark.parametrize("statement", ["rollback", "commit"])
def test_sql_that_ends_the_transaction_is_detected(bank: Bank, statement: str) -> None:
    with pytest.raises(Misused, match="was ended inside its block"):
        with transaction(bank.client, bank.databases):
            bank.west.execute("update accounts set amount = 1")
            bank.east.execute(statement)
            bank.east.execute("update accounts set amount = 2")
    assert (bank.amounts(), bank.prepared()) == ([100, 100], [])


def test_custom_row_factories_work(bank: Bank) -> None:
    for connection in (bank.east, bank.west):
        connection.row_factory = dict_row  # type: ignore[assignment]
    with transaction(bank.client, bank.databases):
        bank.move(30)
    assert (bank.amounts(), bank.recover()) == ([70, 130], [])


def test_a_database_that_cannot_prepare_says_what_to_set(bank: Bank) -> None:
    server = Server(max_prepared=0)
    try:
        with pytest.raises(Misused, match="set max_prepared_transactions in its"):
            with transaction(bank.client, {"east": server.connect()}):
                pass
    finally:
        server.close()
    with bank.east.pipeline(), pytest.raises(Misused, match="in a pipeline"):
        with transaction(bank.client, bank.databases):
            pass
