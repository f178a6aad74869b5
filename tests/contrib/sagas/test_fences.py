"""`postgres.fence` keeps a former holder out of the database."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from typing import Any

import asyncpg
import psycopg
import pytest
from psycopg import Connection, IsolationLevel
from sqlalchemy import NullPool, create_engine, event
from sqlalchemy.ext.asyncio import create_async_engine

from raftcoord.client import Client, GuardFailed, Misused
from raftcoord.contrib import postgres
from raftcoord.errors import Malformed
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for
from tests.contrib.helpers import run_released
from tests.contrib.sagas.helpers import DO, STOCK, url
from tests.contrib.sagas.participants import effects
from tests.contrib.sagas.services import DRIVERS, service
from tests.contrib.servers import USER, Bouncer, Server
from tests.released import V0_5_0


@pytest.fixture
def other(server: Server) -> Iterator[Connection]:
    with server.connect() as connection:
        yield connection


def present(db: Connection, *grant: Any, **options: Any) -> None:
    with db.transaction():
        postgres.fence(db, *grant, **options)


def rows(server: Server) -> list[tuple[str, str, int]]:
    return server.do("select kind, name, token from raftcoord.fences order by kind, name")


def wait_until_blocked(server: Server) -> None:
    wait_for(lambda: server.do("select 1 from pg_locks where not granted"), "a wait for the row")


@pytest.mark.parametrize("mode", ["psycopg", "async-psycopg", *DRIVERS])
def test_a_stale_token_aborts_the_transaction(server: Server, mode: str) -> None:
    """Its work must not commit even if the program catches the error inside the transaction."""

    async def main() -> GuardFailed:
        async with service(server, mode) as db:
            for token in (7, 2**60, 2**60):
                async with db.transaction():
                    await db.fence(name="stock", token=token)
                    await db.work("do")
            async with db.transaction():
                await db.work("late")
                with pytest.raises(GuardFailed) as caught:
                    await db.fence(name="stock", token=7)
        return caught.value

    error = asyncio.run(main())
    assert error.detail.startswith(
        f"token 7 of stock is stale: the database has seen token {2**60}"
    )
    for remedy in (
        "cluster.first_token",
        "raftcoord_rising_tokens",
        "first_token=",
        "raftcoord.fences",
    ):
        assert remedy in str(error).splitlines()[0]
    assert error.fields == {
        "guard": {"kind": "other", "name": "stock", "token": 7},
        "present": {"token": 2**60},
    }
    assert (effects(server), rows(server)) == ({STOCK: "do do do"}, [("other", "stock", 2**60)])


@pytest.mark.parametrize("level", IsolationLevel, ids=lambda level: level.name)
def test_a_successor_reads_the_commit_of_an_open_transaction(
    server: Server, db: Connection, other: Connection, level: IsolationLevel
) -> None:
    def read() -> Any:
        while True:
            with suppress(psycopg.errors.SerializationFailure), other.transaction():
                postgres.fence(other, name="stock", token=2)
                return other.execute("select count(*) from effects").fetchone()

    db.isolation_level = other.isolation_level = level
    present(db, name="stock", token=1)
    with ThreadPoolExecutor(1) as pool:
        with db.transaction():
            postgres.fence(db, name="stock", token=1)
            reading = pool.submit(read)
            wait_until_blocked(server)
            db.execute("insert into effects default values")
        assert reading.result() == (1,)
    with pytest.raises(GuardFailed):
        present(db, name="stock", token=1)


def test_a_timeout_ends_the_wait_for_a_frozen_holder(
    server: Server, db: Connection, other: Connection
) -> None:
    present(db, name="stock", token=1)
    postgres.fence(db, name="stock", token=1)
    db.execute("insert into effects default values")
    db.execute("set local idle_in_transaction_session_timeout = 10")
    present(other, name="stock", token=2)
    with pytest.raises(psycopg.Error):
        db.commit()
    assert server.do("table effects") == []


def test_each_kind_and_name_has_a_row(
    server: Server, db: Connection, raftcoord_client: Client
) -> None:
    """Only the database decides: the grants are released, and the client is closed."""
    names = "ä'%s", r"\xe4'%s"
    with raftcoord_client as client, client.election("a").lead() as term:
        grant, several = client.lock("a").acquire(), client.lock(*names).acquire()
    for each in (several, grant, term):
        present(db, each)
    present(db, name="a", token=0)
    assert set(rows(server)) == {
        ("election", "a", term.token),
        ("lock", "a", grant.token),
        ("lock", r"\xe4'%s", several.tokens[names[0]]),
        ("lock", r"\\xe4'%s", several.tokens[names[1]]),
        ("other", "a", 0),
    }
    present(db, name="a", token=grant.token + 1, kind="lock")
    with pytest.raises(GuardFailed):
        present(db, grant)


def test_the_released_build_shares_the_rows(
    server: Server, db: Connection, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    with raftcoord_client.lock("ä") as grant, raftcoord_client.election("a").lead() as term:
        pass
    code = """with client.lock("ä") as grant: postgres.fence(db, grant)
    with client.election("a").lead() as term: postgres.fence(db, term)
    postgres.fence(db, name="a", token=2)"""
    run_released(V0_5_0, code, server.dsn, raftcoord_cluster)
    for former in ({"grant": grant}, {"grant": term}, {"name": "a", "token": 1}):
        with pytest.raises(GuardFailed):
            present(db, **former)


def test_rows_are_locked_in_sorted_order(
    server: Server, db: Connection, other: Connection, raftcoord_client: Client
) -> None:
    server.do(postgres.SETUP)
    with raftcoord_client.lock("b", "a") as grant, ThreadPoolExecutor(1) as pool:
        with db.transaction():
            postgres.fence(db, name="a", token=0, kind="lock")
            waiting = pool.submit(present, other, grant)
            wait_until_blocked(server)
            postgres.fence(db, name="b", token=0, kind="lock")
        waiting.result()


def test_the_token_is_durable_without_synchronous_commit(db: Connection) -> None:
    db.execute("set synchronous_commit = off")
    postgres.fence(db, name="stock", token=1)
    assert db.execute("show synchronous_commit").fetchone() == ("on",)


def test_a_stale_token_fails_a_step(server: Server, db: Connection) -> None:
    present(db, name="stock", token=2)
    with pytest.raises(GuardFailed), postgres.step(db, DO):
        postgres.fence(db, name="stock", token=1)
    with postgres.step(db, DO) as step:
        postgres.fence(db, name="stock", token=3)
    assert (step.do, rows(server)) == (True, [("other", "stock", 3)])


def test_sqlalchemy_connections_begin_before_the_fence(server: Server) -> None:
    """Otherwise commit() would do nothing, and the hook would come after the first query."""

    def isolate(connection: Any) -> None:
        connection.exec_driver_sql("set transaction isolation level serializable")

    async def main() -> None:
        engine = create_async_engine(url(server, "asyncpg"), poolclass=NullPool)
        event.listen(engine.sync_engine, "begin", isolate)
        async with engine.connect() as connection:
            await postgres.async_fence(connection, name="async", token=1)
            await connection.commit()

    asyncio.run(main())
    engine = create_engine(url(server, "psycopg"), poolclass=NullPool)
    event.listen(engine, "begin", isolate)
    with engine.connect() as connection:
        postgres.fence(connection, name="blocking", token=1)
        connection.commit()
    assert rows(server) == [("other", "async", 1), ("other", "blocking", 1)]


def test_clients_share_a_server_connection_of_pgbouncer(server: Server) -> None:
    async def stale(bouncer: Bouncer) -> None:
        db = await asyncpg.connect(host=str(bouncer.folder), port=6432, user=USER, database="alias")
        with pytest.raises(GuardFailed):
            async with db.transaction():
                await postgres.async_fence(db, name="stock", token=1)
        await db.close()

    with closing(Bouncer(server)) as bouncer:
        for token in (2, 3):
            with psycopg.connect(bouncer.dsn(USER), prepare_threshold=0) as db:
                postgres.fence(db, name="stock", token=token)
            asyncio.run(stale(bouncer))


@pytest.mark.parametrize(
    "mode", ["asyncpg", *(f"{name} autocommit" for name in DRIVERS if name != "asyncpg")]
)
def test_autocommit_is_rejected(server: Server, mode: str) -> None:
    async def main() -> None:
        async with service(server, mode) as db:
            await db.fence(name="stock", token=1)

    with pytest.raises(Misused, match="inside a transaction"):
        asyncio.run(main())
    assert rows(server) == []


def test_a_read_only_connection_is_rejected(db: Connection) -> None:
    db.read_only = True
    with pytest.raises(Misused, match="read-only"):
        present(db, name="stock", token=1)


def test_only_exclusive_grants_are_accepted(db: Connection, raftcoord_client: Client) -> None:
    for name, options in {"shared": {"mode": "shared"}, "semaphore": {"limit": 2}}.items():
        with raftcoord_client.lock(name, **options) as grant, pytest.raises(Misused, match=name):
            present(db, grant)
    lock = raftcoord_client.lock("a", mode="exclusive")
    with lock as grant:
        present(db, grant)
        with pytest.raises(Malformed, match="either the grant or"):
            present(db, grant, name="b")
        with pytest.raises(Malformed, match="`with lock as grant`"):
            present(db, lock)


@pytest.mark.parametrize(
    ("options", "field"),
    [
        ({}, "grant"),
        ({"token": 1}, "grant"),
        ({"name": "a"}, "token"),
        *(({"name": "a", "token": token}, "token") for token in ("1", True, -1, 2**63)),
        *(({"name": name, "token": 1}, "name") for name in (7, "", "a" * 3000)),
        ({"name": "a", "token": 1, "kind": "locks"}, "kind"),
    ],
)
def test_invalid_arguments_are_named(options: dict[str, Any], field: str) -> None:
    with pytest.raises(Malformed) as caught:
        postgres.fence(None, **options)
    assert caught.value.fields["field"] == field
