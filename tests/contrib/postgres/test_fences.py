"""What is special about fences in PostgreSQL. `tests.contrib.sql` has the common cases."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import asyncpg
import psycopg
import pytest
from psycopg import Connection
from sqlalchemy import NullPool, create_engine, event
from sqlalchemy.ext.asyncio import create_async_engine

from raftcoord.client import Client, GuardFailed, Misused
from raftcoord.contrib import sql
from raftcoord.testing import MemoryCluster
from tests.contrib.harness.helpers import run_released
from tests.contrib.harness.servers import USER, Bouncer, Server
from tests.contrib.postgres.helpers import url
from tests.released import LATEST, V0_5_0, Release, each_of


@pytest.fixture
def other(server: Server) -> Iterator[Connection]:
    with server.connect() as connection:
        yield connection


def present(db: Connection, *grant: Any, **options: Any) -> None:
    with db.transaction():
        sql.fence(db, *grant, **options)


def rows(server: Server) -> list[tuple[str, str, int]]:
    return server.do("select kind, name, token from raftcoord.fences order by kind, name")


def test_a_timeout_ends_the_wait_for_a_frozen_holder(
    server: Server, db: Connection, other: Connection
) -> None:
    present(db, name="stock", token=1)
    sql.fence(db, name="stock", token=1)
    db.execute("insert into effects default values")
    db.execute("set local idle_in_transaction_session_timeout = 10")
    present(other, name="stock", token=2)
    with pytest.raises(psycopg.Error):
        db.commit()
    assert server.do("table effects") == []


@each_of(V0_5_0, LATEST)
def test_the_rows_of_a_release_fence_former_holders(
    release: Release,
    server: Server,
    db: Connection,
    raftcoord_cluster: MemoryCluster,
    raftcoord_client: Client,
) -> None:
    with raftcoord_client.lock("ä") as grant, raftcoord_client.election("a").lead() as term:
        pass
    code = """with client.lock("ä") as grant: postgres.fence(db, grant)
    with client.election("a").lead() as term: postgres.fence(db, term)
    postgres.fence(db, name="a", token=2)"""
    run_released(release, code, server.dsn, raftcoord_cluster)
    for former in ({"grant": grant}, {"grant": term}, {"name": "a", "token": 1}):
        with pytest.raises(GuardFailed):
            present(db, **former)


def test_the_token_is_durable_without_synchronous_commit(db: Connection) -> None:
    db.execute("set synchronous_commit = off")
    sql.fence(db, name="stock", token=1)
    assert db.execute("show synchronous_commit").fetchone() == ("on",)


def test_sqlalchemy_connections_begin_before_the_fence(server: Server) -> None:
    """Otherwise commit() would do nothing, and the hook would come after the first query."""

    def isolate(connection: Any) -> None:
        connection.exec_driver_sql("set transaction isolation level serializable")

    async def main() -> None:
        engine = create_async_engine(url(server, "asyncpg"), poolclass=NullPool)
        event.listen(engine.sync_engine, "begin", isolate)
        async with engine.connect() as connection:
            await sql.async_fence(connection, name="async", token=1)
            await connection.commit()

    asyncio.run(main())
    engine = create_engine(url(server, "psycopg"), poolclass=NullPool)
    event.listen(engine, "begin", isolate)
    with engine.connect() as connection:
        sql.fence(connection, name="blocking", token=1)
        connection.commit()
    assert rows(server) == [("other", "async", 1), ("other", "blocking", 1)]


def test_clients_share_a_server_connection_of_pgbouncer(server: Server) -> None:
    async def stale(bouncer: Bouncer) -> None:
        db = await asyncpg.connect(host=str(bouncer.folder), port=6432, user=USER, database="alias")
        with pytest.raises(GuardFailed):
            async with db.transaction():
                await sql.async_fence(db, name="stock", token=1)
        await db.close()

    with closing(Bouncer(server)) as bouncer:
        for token in (2, 3):
            with psycopg.connect(bouncer.dsn(USER), prepare_threshold=0) as db:
                sql.fence(db, name="stock", token=token)
            asyncio.run(stale(bouncer))


def test_a_read_only_connection_is_rejected(db: Connection) -> None:
    db.read_only = True
    with pytest.raises(Misused, match="read-only"):
        present(db, name="stock", token=1)
