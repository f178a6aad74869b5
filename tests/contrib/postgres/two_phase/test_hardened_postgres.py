"""PostgreSQL in FIPS mode, and roles without PL/pgSQL."""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from typing import Any
from unittest.mock import patch

import psycopg
import pytest

from raftcoord.client import Client, Message
from raftcoord.contrib import postgres, sql
from raftcoord.errors import GuardFailed
from raftcoord.testing import MemoryCluster
from tests.contrib.harness.helpers import run_released
from tests.contrib.harness.parts import (
    dying_after_the_decision,
    locate,
)
from tests.contrib.harness.servers import Server
from tests.released import LATEST

Connection = psycopg.Connection[Any]
WITHOUT_MD5 = """
alter function pg_catalog.md5({0}) rename to real_md5;
create function pg_catalog.md5({0}) returns text language plpgsql
    as $$ begin raise 'could not compute MD5 hash: unsupported'; end $$;
"""
ID_OF_0_5 = """select real_md5(concat_ws(' ', current_database(),
    date_part('epoch', pg_postmaster_start_time()), pg_relation_filenode('raftcoord.database')))"""
STORAGE_OF_0_5 = """select left(real_md5(concat_ws(' ',
    (select oid from pg_database where datname = current_database()),
    'raftcoord.database'::regclass::oid, (select xmin from raftcoord.database limit 1))), 8)"""
ARRIVALS = "select gid from raftcoord.branches where starts_with(gid, 'server:')"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with closing(Server()) as server:
        server.do("create role app login")
        yield server


def create(server: Server, name: str = "", options: str = "") -> str:
    """Create a database with the library's tables and `orders`; return its connection string."""
    name = name or f"shop_{next(_numbers)}"
    with server.connect(autocommit=True) as admin:
        admin.execute(f'create database "{name}" {options}')
        admin.execute(f'grant create on database "{name}" to app')
    dsn = f"{server.dsn} dbname={name}"
    with connect(dsn) as db:
        db.execute(f"{postgres.SETUP} create table orders (id int); grant all on orders to app")
    return dsn


def connect(dsn: str, user: str = "postgres") -> Connection:
    return psycopg.connect(dsn, user=user, autocommit=True, client_encoding="utf8")


def value(db: Connection, query: str) -> Any:
    ((found,),) = db.execute(query).fetchall()
    return found


def disable_md5(db: Connection) -> None:
    db.execute(WITHOUT_MD5.format("text") + WITHOUT_MD5.format("bytea"))


def order(client: Client, db: Connection) -> None:
    with sql.transaction(client, {"shop": db}):
        db.execute("insert into orders values (1)")


def abandon(client: Client, db: Connection) -> None:
    """Let a client die after the decision to commit."""
    with dying_after_the_decision():
        order(client, db)


def outcomes(client: Client, db: Connection) -> list[str]:
    return [part.outcome for part in sql.recover(client, db)]


def md5_in_fips_mode(real: Any, data: bytes = b"", *, usedforsecurity: bool = True) -> Any:
    if usedforsecurity:
        raise ValueError("[digital envelope routines] unsupported")
    return real(data, usedforsecurity=False)


@pytest.mark.parametrize("has_id", [True, False])
def test_transactions_and_recovery_work_in_fips_mode(
    server: Server, raftcoord_client: Client, monkeypatch: pytest.MonkeyPatch, has_id: bool
) -> None:
    monkeypatch.setattr(hashlib, "md5", partial(md5_in_fips_mode, hashlib.md5))
    with connect(create(server)) as db:
        disable_md5(db)
        if not has_id:
            db.execute("truncate raftcoord.database")
        abandon(raftcoord_client, db)
        db.execute(f"rollback prepared '{server.prepared()[0]}'")
        abandon(raftcoord_client, db)
        assert outcomes(raftcoord_client, db) == ["committed", "damaged"]


@pytest.mark.parametrize("first", ["SETUP", "transaction"])
@pytest.mark.parametrize(("name", "encoding"), [("läden", "UTF8"), ("bücher", "LATIN1")])
def test_digests_equal_those_of_the_sql_of_0_5(
    server: Server, raftcoord_client: Client, first: str, name: str, encoding: str
) -> None:
    name = f"{name}_{first}"
    dsn = create(server, name, f"encoding {encoding} locale 'C' template template0")
    with connect(dsn) as db, connect(dsn, "app") as app:
        disable_md5(db)
        db.execute("truncate raftcoord.database")
        identity = value(db, ID_OF_0_5)
        assert locate(app).database.endswith(f"/{identity[:8]}"), "`app` cannot store it"
        db.execute("truncate raftcoord.branches")
        if first == "SETUP":
            db.execute(postgres.SETUP)
        order(raftcoord_client, db)
        assert value(db, "select id from raftcoord.database") == identity
        here = locate(db).server
        assert here is not None
        assert here.storage == value(db, STORAGE_OF_0_5)
        assert value(db, ARRIVALS) == f"server:{here.storage}:{here.started}"


def test_setup_stores_the_md5_for_short_and_long_names(server: Server) -> None:
    """The seeds cross the lengths at which MD5's padding and the data need a second block."""
    names = ["n" * length for length in (1, *range(26, 46), 63)]
    create(server, names[0])
    with server.connect(autocommit=True) as admin:
        for previous, name in itertools.pairwise(names):
            admin.execute(f"alter database {previous} rename to {name}")
            with connect(f"{server.dsn} dbname={name}") as db:
                db.execute(f"truncate raftcoord.database; {postgres.SETUP}")
                expected = value(db, ID_OF_0_5.replace("real_md5", "md5"))
                assert value(db, "select id from raftcoord.database") == expected


def test_the_latest_release_finds_the_arrival_of_this_build(
    server: Server, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    dsn = create(server)
    with connect(dsn) as db:
        db.execute("truncate raftcoord.database")
        order(raftcoord_client, db)
        here = locate(db)
        assert here.server is not None
        code = f"""from raftcoord.contrib.sql.blocking import complete
    from raftcoord.contrib.sql.databases import blocking
    parts = blocking(db).parts()
    complete(parts.check())
    here = complete(parts.locate())
    assert (here.database, *here.server[:2]) == {(here.database, *here.server[:2])}, here"""
        run_released(LATEST, code, dsn, raftcoord_cluster)
        assert len(db.execute(ARRIVALS).fetchall()) == 1


def test_a_known_server_costs_one_round_trip(server: Server) -> None:
    with connect(create(server)) as db:
        locate(db)
        real = psycopg.Cursor.execute
        with patch.object(psycopg.Cursor, "execute", autospec=True, side_effect=real) as execute:
            locate(db)
        assert execute.call_count == 1


def test_a_withheld_function_does_not_prevent_the_arrival(
    server: Server, raftcoord_client: Client
) -> None:
    dsn = create(server)
    with connect(dsn) as db, connect(dsn, "app") as app:
        db.execute("revoke execute on function pg_last_wal_receive_lsn from public")
        order(raftcoord_client, app)
        assert len(db.execute(ARRIVALS).fetchall()) == 1


@pytest.fixture
def without_plpgsql(server: Server) -> Iterator[Connection]:
    """Provide a connection whose role may not use PL/pgSQL, after SETUP by another role."""
    dsn = create(server)
    with connect(dsn) as db:
        db.execute("revoke usage on language plpgsql from public")
    with connect(dsn, "app") as app:
        yield app


def test_two_phase_commit_works_without_plpgsql(
    without_plpgsql: Connection, raftcoord_client: Client
) -> None:
    db, client = without_plpgsql, raftcoord_client
    order(client, db)
    with client.transaction(["shop"], decide="auto") as begun:
        with sql.branch(client, begun.id, "shop", db):
            db.execute("insert into orders values (1)")
    assert value(db, "select count(*) from orders") == 2
    assert len(db.execute(ARRIVALS).fetchall()) == 1


def test_steps_fences_the_outbox_and_recovery_work_without_plpgsql(
    without_plpgsql: Connection, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    db, client = without_plpgsql, raftcoord_client
    raftcoord_cluster.enable_callbacks()
    with sql.step(db, Message("test", 1, "stock")) as step:
        assert step.do
    with db.transaction():
        sql.fence(db, name="orders", token=2)
        sql.send(db, {"mail": f"http://{raftcoord_cluster.address}/"})
        sql.saga(db, {"approval": None})
    with db.transaction():
        db.execute("insert into orders values (1)")
        with pytest.raises(GuardFailed):
            sql.fence(db, name="orders", token=1)
    assert value(db, "select count(*) from orders") == 0, "the stale fence aborts the transaction"
    abandon(client, db)
    assert outcomes(client, db) == ["committed", "sent", "sent"]


def test_recovery_skips_the_repair_of_rights_without_plpgsql(
    server: Server, raftcoord_client: Client
) -> None:
    """The role owns a schema like those of version 0.1."""
    dsn = create(server)
    with connect(dsn) as db, connect(dsn, "app") as app:
        db.execute("drop schema raftcoord cascade")
        order(raftcoord_client, app)
        db.execute("revoke all on schema raftcoord from postgres")
        db.execute("revoke usage on language plpgsql from public")
        assert outcomes(raftcoord_client, app) == []
