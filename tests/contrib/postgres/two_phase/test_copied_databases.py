"""Databases that are dumped, cloned, promoted or emptied."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any

import psycopg
import pytest
from click.testing import CliRunner

from raftcoord.cli import main as cli
from raftcoord.client import Client, Message
from raftcoord.contrib import postgres, sql
from raftcoord.errors import GuardFailed
from raftcoord.shared.saga_keys import KEY_MARK
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for
from tests.contrib.harness.helpers import each_release_with_tables, run_released
from tests.contrib.harness.parts import (
    dying_after_the_decision,
    dying_before_the_acknowledgement,
)
from tests.contrib.harness.servers import Server, programs
from tests.project.runner import ROOT
from tests.released import LATEST, V0_7_0, Release

Connection = psycopg.Connection[Any]
SHOP = "shop_with_a_long_name_1"
"""The id of a database has the first 20 characters of its name."""
TRUNCATE_ALL = """
do $$ begin execute (
    select 'truncate ' || string_agg(schemaname || '.' || tablename, ', ') || ' restart identity'
    from pg_tables where schemaname in ('public', 'raftcoord'));
end $$
"""


class Database:
    """A database with the table `orders`."""

    def __init__(self, server: Server, name: str = SHOP) -> None:
        self.server = server
        self.dsn = f"{server.dsn} dbname={name}"

    def connect(self, **options: Any) -> Connection:
        return psycopg.connect(self.dsn, autocommit=True, **options)

    def do(self, statement: str) -> list[tuple[Any, ...]]:
        with self.connect() as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def count(self, table: str = "orders") -> int:
        return int(self.do(f"select count(*) from {table}")[0][0])

    def lose_part(self) -> None:
        self.do(f"rollback prepared '{self.server.prepared()[0]}'")

    def dump(self, *options: str) -> bytes:
        return subprocess.check_output([programs() / "pg_dump", *options, self.dsn])

    def replace(self, dump: bytes) -> Database:
        for gid, name in self.server.do("select gid, database from pg_prepared_xacts"):
            Database(self.server, name).do(f"rollback prepared '{gid}'")
        with self.server.connect(autocommit=True) as admin:
            admin.execute(f"drop database if exists {SHOP} with (force)")
            admin.execute(f"create database {SHOP}")
        command = [programs() / "psql", "-q", "-v", "ON_ERROR_STOP=1", self.dsn]
        subprocess.run(command, input=dump, stdout=subprocess.DEVNULL, check=True)
        return self


class World:
    """A cluster, a database that has been in a transaction, and ways to copy it."""

    def __init__(
        self, servers: list[Server], cluster: MemoryCluster, client: Client, stack: ExitStack
    ) -> None:
        self.cluster, self.client, self._stack = cluster, client, stack
        self.source = Database(servers[0])
        self.source.replace(b"create table orders (id int); grant all on orders to app")
        self.spare = Database(servers[1])
        self.order(self.source)

    def full_dump(self) -> Database:
        return self.spare.replace(self.source.dump())

    def schema_dump(self) -> Database:
        return self.spare.replace(self.source.dump("--schema-only"))

    def template(self) -> Database:
        with self.source.server.connect(autocommit=True) as admin:
            admin.execute(f"drop database if exists {SHOP}_copy")
            admin.execute(f"create database {SHOP}_copy template {SHOP}")
        return Database(self.source.server, f"{SHOP}_copy")

    def base_backup(self, *, standby: bool = False) -> Database:
        server = Server(copy_of=self.source.server, standby=standby)
        return Database(self._stack.enter_context(closing(server)))

    def promoted_standby(self) -> Database:
        copy = self.base_backup(standby=True)
        copy.server.promote()
        return copy

    def order(self, *databases: Database) -> None:
        with ExitStack() as stack:
            shards = {
                f"shard-{at}": stack.enter_context(each.connect())
                for at, each in enumerate(databases)
            }
            with sql.transaction(self.client, shards):
                for connection in shards.values():
                    connection.execute("insert into orders values (1)")

    def abandon(self, *databases: Database) -> None:
        """Let a client die after the decision to commit."""
        with dying_after_the_decision():
            self.order(*databases)

    def recover(self, database: Database) -> list[str]:
        """Return the outcomes of `tx recover`."""
        words = "tx", "recover", "--json", "--nodes", self.cluster.address, "--dsn", database.dsn
        done = CliRunner().invoke(cli, words, catch_exceptions=False)
        outcomes = [part["outcome"] for part in json.loads(done.stdout)]
        assert done.exit_code == int("damaged" in outcomes), done.output
        return outcomes


Copy = Callable[[World], Database]
FULL_COPIES = World.full_dump, World.template, World.base_backup, World.promoted_standby


@pytest.fixture(scope="module")
def servers() -> Iterator[list[Server]]:
    with closing(Server()) as first, closing(Server()) as second:
        for server in first, second:
            server.do("create role app login")
        yield [first, second]


@pytest.fixture
def world(
    servers: list[Server], raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> Iterator[World]:
    with ExitStack() as stack:
        yield World(servers, raftcoord_cluster, raftcoord_client, stack)


def use_every_table(world: World, db: Connection, token: int) -> bool:
    """Write to each table, and return whether the step had work to do."""
    client = world.client
    with sql.transaction(client, {"shop": db}):
        db.execute("insert into orders values (1)")
    with client.transaction(["shop"], decide="auto") as begun:
        with sql.branch(client, begun.id, "shop", db):
            db.execute("insert into orders values (1)")
    with db.transaction():
        sql.fence(db, name="orders", token=token)
        sql.send(db, {"mail": f"http://{world.cluster.address}/"})
        sql.saga(db, {"approval": None})
    with sql.step(db, Message("test", 1, "stock")) as step:
        return step.do


@pytest.fixture
def used(world: World) -> World:
    """Provide a source with rows in each table."""
    world.cluster.enable_callbacks()
    with world.source.connect() as db:
        assert use_every_table(world, db, token=7)
    return world


def count_sent(client: Client) -> int:
    listed = client._core.request("GET", "/v1/transactions").value["transactions"]
    return sum(KEY_MARK in record.get("key", "") for record in listed)


@pytest.mark.parametrize("copy", FULL_COPIES)
def test_a_full_copy_continues_with_the_rows_of_each_table(used: World, copy: Copy) -> None:
    shard = copy(used)
    assert used.recover(used.source) == used.recover(shard) == ["sent"] * 2
    assert count_sent(used.client) == 2, "the inherited rows have the keys of the source's"
    with shard.connect() as db:
        with pytest.raises(GuardFailed), db.transaction():
            sql.fence(db, name="orders", token=6)
        assert not use_every_table(used, db, token=7)
    assert (used.recover(shard), shard.count()) == (["sent"] * 2, 5)


@pytest.mark.parametrize("first", ["transaction", "recovery", "SETUP"])
def test_a_schema_only_dump_starts_empty_with_a_new_id(used: World, first: str) -> None:
    shard, query = used.schema_dump(), "select id from raftcoord.database"
    if first == "transaction":
        used.order(shard)
    elif first == "recovery":
        assert used.recover(shard) == []
    else:
        shard.do(postgres.SETUP)
    (row,) = shard.do(query)
    assert [row] != used.source.do(query)
    with shard.connect() as db:
        assert use_every_table(used, db, token=1)
    assert (used.recover(shard), shard.do(query)) == (["sent"] * 2, [row])


@pytest.mark.parametrize("role", ["postgres", "app"])
def test_open_connections_continue_after_a_truncate(used: World, role: str) -> None:
    """The role `app` may not write the table of the id."""
    source, client = used.source, used.client
    tables = ", ".join(f"raftcoord.{name}" for name in ("steps", "fences", "outbox", "queue"))
    source.do(f"grant all on {tables} to app")
    with source.connect(user=role) as db, source.connect(user=role) as recovering:
        use_every_table(used, db, token=7)
        sql.recover(client, recovering)
        source.do(TRUNCATE_ALL)
        assert use_every_table(used, db, token=1)
        with dying_after_the_decision():
            for _ in range(2):
                with sql.transaction(client, {"shop": db}):
                    db.execute("insert into orders values (1)")
        source.lose_part()
        outcomes = [part.outcome for part in sql.recover(client, recovering)]
    assert (outcomes, source.count()) == (["committed", "damaged", "sent", "sent"], 3)
    assert used.recover(source) == ["damaged"]


def test_a_truncate_does_not_turn_a_committed_part_into_a_damaged_one(world: World) -> None:
    with world.source.connect() as db:
        with dying_before_the_acknowledgement():
            with sql.transaction(world.client, {"shop": db}):
                pass
        world.source.do(TRUNCATE_ALL)
        assert sql.recover(world.client, db) == []


@pytest.mark.parametrize("copy", [*FULL_COPIES, World.schema_dump])
def test_shards_do_not_report_each_others_parts(world: World, copy: Copy) -> None:
    shards = world.source, copy(world)
    for first, second in shards, shards[::-1]:
        world.abandon(first, second)
        world.abandon(second)
        assert world.recover(first) == ["committed"]
        assert world.recover(second) == ["committed"] * 2
    world.abandon(shards[1])
    shards[1].lose_part()
    assert [world.recover(each) for each in shards] == [[], ["damaged"]]


def test_the_manual_separates_a_copy_from_its_source(used: World) -> None:
    """Without it, this dump could be one that has replaced its source."""
    page = (ROOT / "docs/reference/databases.md").read_text()
    (statement,) = re.findall(r"^    truncate .*", page, re.MULTILINE)
    used.abandon(used.source)
    shard = used.full_dump()
    shard.do(statement + postgres.SETUP)
    assert (used.recover(shard), used.recover(used.source)) == ([], ["committed", "sent", "sent"])


def test_an_unused_clone_does_not_report_the_parts_of_its_source(world: World) -> None:
    clone = world.base_backup()
    world.abandon(world.source)
    assert (world.recover(clone), world.recover(world.source)) == ([], ["committed"])


def test_shards_tell_their_parts_apart_after_restarts(world: World) -> None:
    shards = world.source, world.base_backup()
    assert world.recover(shards[1]) == []
    for healthy, other in shards, shards[::-1]:
        world.abandon(healthy)
        for each in shards:
            each.server.restart()
        assert (world.recover(other), world.recover(healthy)) == ([], ["committed"])
    world.abandon(world.source)
    world.source.lose_part()
    for each in shards:
        each.server.restart()
    assert [world.recover(each) for each in shards] == [["damaged"], []]


def test_a_promoted_standby_finishes_its_parts_and_reports_only_the_lost_one(world: World) -> None:
    shard, standby = world.base_backup(), world.base_backup(standby=True)
    world.abandon(world.source, shard)
    ((position,),) = world.source.do("select pg_current_wal_flush_lsn()")
    has_part = f"select 1 where pg_last_wal_replay_lsn() >= '{position}'"
    wait_for(lambda: standby.do(has_part), "the part on the standby")
    standby.do("alter system set primary_conninfo = ''")
    standby.do("select pg_reload_conf()")
    wait_for(lambda: not standby.count("pg_stat_wal_receiver"), "the end of the replication")
    world.abandon(world.source)
    standby.server.promote()
    assert (world.recover(standby), standby.count()) == (["committed", "damaged"], 2)
    assert world.recover(shard) == ["committed"]


def test_a_restored_base_backup_reports_a_lost_part(world: World) -> None:
    backup = world.base_backup(standby=True)
    backup.server.kill()
    (backup.server.folder / "data" / "standby.signal").unlink()
    world.abandon(world.source)
    backup.server.start()
    assert world.recover(backup) == ["damaged"]


@pytest.mark.parametrize("dumped", ["with the part", "before the part", "before a restart"])
@pytest.mark.parametrize("target", ["source", "spare"])
def test_a_restored_dump_reports_a_lost_part(world: World, dumped: str, target: str) -> None:
    dump = world.source.dump()
    if dumped == "before a restart":
        world.source.server.restart()
    world.abandon(world.source)
    if dumped == "with the part":
        dump = world.source.dump()
    assert world.recover(getattr(world, target).replace(dump)) == ["damaged"]


def test_a_restored_dump_does_not_report_the_part_of_a_clone(world: World) -> None:
    clone = world.base_backup()
    world.order(world.source)
    dump = world.source.dump()
    world.abandon(clone)
    assert (world.recover(world.source.replace(dump)), world.recover(clone)) == ([], ["committed"])


@pytest.mark.parametrize("meta", [{"databases": 2}, {"databases": ["a"], "servers": "b"}])
def test_recovery_ignores_the_meta_of_other_programs(world: World, meta: dict[str, Any]) -> None:
    with world.client.transaction(["shop"], meta=meta) as begun:
        begun.vote("shop")
    assert world.recover(world.source) == []


def test_the_latest_release_finishes_and_reports_the_parts_of_this_build(world: World) -> None:
    source = world.source
    source.do(TRUNCATE_ALL)
    for _ in range(2):
        world.abandon(source)
    source.lose_part()
    source.do("update raftcoord.branches set at = at - interval '1 year'")
    code = """outcomes = [part.outcome for part in postgres.recover(client, db)]
    assert outcomes == ["committed", "damaged"], outcomes"""
    run_released(LATEST, code, source.dsn, world.cluster)
    assert source.count("raftcoord.branches where starts_with(gid, 'server:')") == 1
    assert (world.recover(source), source.count()) == (["damaged"], 1)


@each_release_with_tables
def test_this_build_finishes_and_reports_the_parts_of_a_release(
    world: World, release: Release
) -> None:
    source = world.source
    source.do("drop schema raftcoord cascade; truncate orders")
    die_after_the_decision = (
        "from raftcoord.contrib.postgres import transactions;"
        " transactions._apply_decision = lambda *_: None"
    )
    if release.level >= V0_7_0.level:
        die_after_the_decision = (
            "from raftcoord.contrib.sql.two_phase import stages; from unittest import mock;"
            " stages.apply_decision = mock.AsyncMock()"
        )
    code = f"""{die_after_the_decision}
    for _ in range(2):
        with psycopg.connect(sys.argv[1]) as dying, postgres.transaction(client, {{"a": dying}}):
            dying.execute("insert into orders values (1)")"""
    run_released(release, code, source.dsn, world.cluster)
    source.lose_part()
    assert (world.recover(source), source.count()) == (["committed", "damaged"], 1)
