"""Transactions across two real databases."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest
from click.testing import CliRunner, Result
from psycopg.rows import dict_row

from raftcoord.cli import main as cli
from raftcoord.client import Client, Misused
from raftcoord.contrib.postgres import Damaged, branch, branches, copies, recover, transaction
from raftcoord.contrib.postgres.branches import Branch
from raftcoord.contrib.postgres.databases import make_ready
from raftcoord.contrib.sql.identity import gid_of, prefix_of
from raftcoord.contrib.sql.operations.parts import meta_of
from raftcoord.errors import (
    GuardFailed,
    Malformed,
    OutcomeLost,
    OutcomeUnknown,
    TransactionDecided,
    UnknownParticipant,
    VoteConflict,
)
from raftcoord.machine.successor import Successor
from raftcoord.testing import MemoryCluster
from raftcoord.testing.server import InMemoryServer
from tests.contrib.servers import Server, programs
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


def test_both_commit(bank: Bank) -> None:
    with transaction(bank.client, bank.databases) as done:
        bank.move(30)
    assert bank.amounts() == [70, 130]
    assert bank.prepared() == []
    state = bank.client.transaction_state(done.id)
    assert (state["state"], state["decision"]) == ("finished", "commit")
    assert [place.partition("/")[0] for place in state["meta"]["databases"]] == ["postgres"] * 2
    with transaction(bank.client, bank.databases):  # the same connections again
        bank.move(1)
    assert bank.amounts() == [69, 131]


def test_a_block_that_fails_is_rolled_back_everywhere(bank: Bank) -> None:
    with pytest.raises(ZeroDivisionError), transaction(bank.client, bank.databases):
        bank.move(30)
        raise ZeroDivisionError
    with pytest.raises(psycopg.errors.CheckViolation), transaction(bank.client, bank.databases):
        bank.move(101)
    assert (bank.amounts(), bank.prepared()) == ([100, 100], [])


def test_a_swallowed_sql_error_rolls_back_everywhere(bank: Bank) -> None:
    with pytest.raises(psycopg.errors.InFailedSqlTransaction):
        with transaction(bank.client, bank.databases):
            bank.west.execute("update accounts set amount = amount + 30")
            with pytest.raises(psycopg.Error):
                bank.east.execute("update accounts set amount = amount - 101")
    assert (bank.amounts(), bank.prepared()) == ([100, 100], [])


def test_a_rollback_reply_to_prepare_is_an_error(
    bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a failed transaction, PREPARE TRANSACTION returns ROLLBACK instead of an error."""
    cursor = SimpleNamespace(fetchone=lambda: ("", ""), statusmessage="ROLLBACK")
    monkeypatch.setattr(branches, "run", lambda *_: cursor)
    with pytest.raises(TransactionDecided, match="the database replied ROLLBACK"):
        Branch(bank.east, "a name").prepare()


def test_a_lost_guard_prevents_the_commit(bank: Bank) -> None:
    grant = bank.client.lock("accounts/1").acquire()
    with pytest.raises(TransactionDecided, match="guard"):
        with transaction(bank.client, bank.databases, guards=[grant]):
            bank.move(30)
            grant.release()
    with pytest.raises(GuardFailed), transaction(bank.client, bank.databases, guards=[grant]):
        pass
    assert (bank.amounts(), bank.prepared()) == ([100, 100], [])


def test_a_manual_commit_in_the_block_is_rejected(bank: Bank) -> None:
    with pytest.raises(psycopg.ProgrammingError, match="two-phase"):
        with transaction(bank.client, bank.databases):
            bank.move(30)
            bank.east.commit()
    assert (bank.amounts(), bank.prepared()) == ([100, 100], [])


def test_recovery_finishes_parts_after_an_unknown_outcome(
    bank: Bank, raftcoord_cluster: MemoryCluster
) -> None:
    with bank.client.lock("warm"):
        pass
    hasty = raftcoord_cluster.client(retry_timeout=1.0)
    with pytest.raises(OutcomeUnknown, match="`recover` finishes the prepared parts"):
        with transaction(hasty, bank.databases):
            bank.move(30)
            raftcoord_cluster.do(lambda server: server.node.faults.extend(["overloaded"] * 1_000))
    assert len(bank.prepared()) == 2
    assert bank.recover() == ["open", "open"]
    raftcoord_cluster.do(lambda server: server.node.faults.clear())
    raftcoord_cluster.advance(60)
    assert bank.recover() == ["rolled back", "rolled back"]
    assert (bank.amounts(), bank.prepared()) == ([100, 100], [])
    hasty.close()


def test_recovery_commits_in_a_database_that_died_after_the_decision(
    bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    east, _ = bank.servers
    commit = branches.commit

    def commit_after_crash(connection: Connection, gid: str) -> None:
        if connection is bank.east:
            east.kill()
            east.start()
        commit(connection, gid)

    with monkeypatch.context() as patch:
        patch.setattr(branches, "commit", commit_after_crash)
        with transaction(bank.client, bank.databases) as done:
            bank.move(30)
    assert (done.left, bank.amounts()) == (["east"], [100, 130])
    with pytest.raises(Misused, match="open a new one"), transaction(bank.client, bank.databases):
        bank.move(1)
    bank.east = east.connect()
    assert bank.recover() == ["committed"]
    assert (bank.amounts(), bank.prepared()) == ([70, 130], [])


@pytest.mark.parametrize(("vote", "outcome"), [("commit", "committed"), ("abort", "rolled back")])
def test_recovery_applies_the_decision_of_a_shrunk_transaction(
    bank: Bank, vote: str, outcome: str
) -> None:
    name, connection = next(iter(bank.databases.items()))
    begun = bank.client.tcc({name: None})
    make_ready(connection)
    part = Branch(connection, gid_of(prefix_of(bank.client), begun.id, name))
    part.begin()
    part.prepare()
    begun.vote(name, vote=vote)
    begun.acknowledge(name)
    bank.client._core.request("POST", f"/v1/transactions/{begun.id}/forget")
    assert bank.client.transaction_state(begun.id)["shrunk"]
    assert (bank.recover(), bank.prepared()) == ([outcome], [])


def test_recovery_finishes_only_its_own_decided_parts(
    bank: Bank, raftcoord_cluster: MemoryCluster
) -> None:
    """The client dies after the decision."""
    with bank.client.transaction(["east", "west"]) as begun:
        branches = [
            Branch(connection, bank.gid(begun.id, name))
            for name, connection in bank.databases.items()
        ]
        for each in branches:
            make_ready(each.connection)
            each.begin()
        bank.move(30)
        for each in branches:
            each.prepare()
        begun.vote("east", "west")
    branches[1].finish("commit")  # without an acknowledgement
    with bank.servers[0].connect() as other:
        other.tpc_begin("other-application")
        other.execute("select 1")
        other.tpc_prepare()
        other.close()
    unknown = Branch(bank.west, bank.gid(9_999, "west"))
    unknown.begin()
    unknown.prepare()

    found = [part for each in (bank.east, bank.west) for part in recover(bank.client, each)]
    assert [(part.outcome, part.needs_help) for part in found] == [
        ("committed", False),
        ("unknown", True),
    ]
    assert bank.amounts() == [70, 130]
    assert bank.prepared() == ["other-application", unknown.gid]
    assert bank.client.transaction_state(begun.id)["state"] == "finished"


def test_a_decision_lost_in_a_restore_needs_an_operator(
    bank: Bank, raftcoord_cluster: MemoryCluster
) -> None:
    make_ready(bank.east)
    with bank.client.transaction(["east"]) as begun:
        known = Branch(bank.east, bank.gid(begun.id, "east"))
        known.begin()
        known.prepare()
        begun.vote("east")
    with pytest.raises(OutcomeLost), bank.client.transaction(["east"]) as begun:
        lost = Branch(bank.east, bank.gid(begun.id, "east"))
        lost.begin()
        lost.prepare()
        raftcoord_cluster.do(restore)
    again = raftcoord_cluster.client()
    outcomes = [part.outcome for part in recover(again, bank.east)]
    assert outcomes == ["committed", "lost"]
    assert bank.prepared() == [lost.gid]
    assert recover(again, bank.east)[0].needs_help


def restore(server: InMemoryServer) -> None:
    """Replace the cluster by one that is restored from its backup."""
    successor = Successor()
    successor.restore(server.machine.pack())
    server.machine.restore(successor.found_cluster("memory"))
    server.node.applied = server.machine.applied


def test_a_part_that_was_rolled_back_by_hand_is_an_alarm(bank: Bank) -> None:
    make_ready(bank.east)
    part = Branch(bank.east, bank.gid(1, "east"))
    part.begin()
    part.prepare()
    with bank.servers[0].connect(autocommit=True) as admin:
        admin.execute(f"rollback prepared '{part.gid}'")
    with pytest.raises(Damaged, match="neither prepared nor committed"):
        part.finish("commit")


def test_branch_joins_an_existing_transaction(bank: Bank) -> None:
    with bank.client.transaction(["east", "west"], decide="auto") as begun:
        begun.vote("west")
        with branch(bank.client, begun.id, "east", bank.east):
            bank.east.execute("update accounts set amount = 7")
        begun.acknowledge("west")
    assert bank.amounts() == [7, 100]
    with pytest.raises(TransactionDecided), bank.client.transaction(["east"]) as given_up:
        with branch(bank.client, given_up.id, "east", bank.east):
            bank.east.execute("update accounts set amount = 8")
            given_up.rollback()
    assert (bank.amounts(), bank.prepared()) == ([7, 100], [])


def test_the_documented_examples_run(
    bank: Bank, raftcoord_cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Follow the guide; the examples of the reference continue its program."""
    monkeypatch.setenv("PGUSER", "postgres")
    monkeypatch.setenv("PGHOST", str(bank.servers[0].folder))
    monkeypatch.setenv("PATH", str(programs()), prepend=os.pathsep)
    address = raftcoord_cluster.address
    reader = Reader(tmp_path, int(address.rpartition(":")[2]))
    *_, setup, (_, program), (_, recovery) = code_blocks("guides/databases.md")
    reader.follow(*setup)
    run: dict[str, Any] = {}
    exec(program.replace("localhost:8080", address), run)
    reader.follow("sh", f"export RAFTCOORD_NODES={address}\n{recovery}")
    for code in examples("docs/reference/databases.md"):
        if "flask" not in code:
            exec(code, run)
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


def test_branch_rejects_repeats_and_unknown_participants(bank: Bank) -> None:
    def take() -> None:
        with branch(bank.client, begun.id, "east", bank.east, wait=0.1):
            bank.east.execute("update accounts set amount = amount - 1")

    with pytest.raises(TransactionDecided), bank.client.transaction(["east", "west"]) as begun:
        with pytest.raises(UnknownParticipant, match="eats is not a participant"):
            with branch(bank.client, begun.id, "eats", bank.east):
                pass
        with pytest.raises(OutcomeUnknown, match="is not decided after"):
            take()
        with pytest.raises(VoteConflict, match="has voted commit already"):
            take()
        bank.client._core.request("POST", f"/v1/transactions/{begun.id}/rollback")
        with pytest.raises(TransactionDecided):
            take()
    assert bank.recover() == ["rolled back"]
    assert (bank.amounts(), bank.prepared()) == ([100, 100], [])


def test_recovery_detects_a_manual_rollback(bank: Bank) -> None:
    make_ready(bank.east)
    meta = meta_of([copies.locate(bank.east)])
    with bank.client.transaction(["east"], decide="auto", meta=meta) as begun:
        part = Branch(bank.east, bank.gid(begun.id, "east"))
        part.begin()
        part.prepare()
        begun.vote("east")
    part.finish("abort")
    (found,) = recover(bank.client, bank.east)
    assert (found.outcome, found.needs_help) == ("damaged", True)
    assert recover(bank.client, bank.west) == []


def test_a_branch_of_a_long_transaction(bank: Bank) -> None:
    begun = bank.client.tcc({"east": None}, timeout=30 * 86_400)
    with branch(bank.client, begun.id, "east", bank.east):
        pass
    query = "select at > now() + interval '29 days' from raftcoord.branches where gid = %s"
    assert bank.servers[0].do(query, bank.gid(begun.id, "east")) == [(True,)]


def test_branches_acknowledge_the_abort_of_a_tcc_transaction(bank: Bank) -> None:
    begun = bank.client.tcc(dict.fromkeys(["prepared", "failing", "late"]))
    with (
        pytest.raises(OutcomeUnknown),
        branch(bank.client, begun.id, "prepared", bank.east, wait=0),
    ):
        pass
    for name, error in (("failing", KeyError), ("late", TransactionDecided)):
        with pytest.raises(error), branch(bank.client, begun.id, name, bank.west):
            raise KeyError
    assert bank.recover() == ["rolled back"]
    assert bank.client.transaction_state(begun.id)["state"] == "finished"


def test_a_saga_step_with_a_url_cannot_prepare(
    bank: Bank, raftcoord_cluster: MemoryCluster
) -> None:
    raftcoord_cluster.enable_callbacks()
    begun = bank.client.saga({"first": None, "east": f"http://{raftcoord_cluster.address}/"})
    with (
        pytest.raises(Misused, match="saga step"),
        branch(bank.client, begun.id, "east", bank.east),
    ):
        pass


def test_a_database_that_cannot_prepare_says_what_to_set(bank: Bank) -> None:
    server = Server(max_prepared=0)
    try:
        with pytest.raises(Misused, match="set max_prepared_transactions in its"):
            with transaction(bank.client, {"east": server.connect()}):
                pass
    finally:
        server.close()
    bank.east.execute("select 1")
    with pytest.raises(Misused, match="commit it, or roll it back"):
        with transaction(bank.client, bank.databases):
            pass
    bank.east.rollback()
    with bank.east.pipeline(), pytest.raises(Misused, match="in a pipeline"):
        with transaction(bank.client, bank.databases):
            pass
