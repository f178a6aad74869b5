"""A function that gets the other kind of connection, blocking or asynchronous, names its twin."""

import asyncio
import time
from typing import Any

import asyncpg
import pytest
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import sessionmaker

from raftcoord.client import AsyncClient, Client, Saga
from raftcoord.contrib import sql
from raftcoord.errors import Malformed
from raftcoord.server.saga_callbacks.messages import sign
from raftcoord.testing import MemoryCluster
from tests.contrib.sql.databases import Database, is_async, on, through
from tests.contrib.sql.programs import DO, MAIL, VARIANTS, Program, run

CHECKOUT = Saga("checkout", db=sql.Database(lambda: None))
CHECKOUT.wait_for("paid", timeout=60)
RUN = {"saga": CHECKOUT, "key": "1"}
ARGUMENTS = {
    "cancel": RUN,
    "fence": {"name": "stock", "token": 1},
    "saga": {"urls": MAIL},
    "send": {"urls": MAIL},
    "setup": {},
    "signal": {**RUN, "name": "paid", "value": 1},
    "status": RUN,
    "step": {"message": DO},
}


def expect_async_twins(connection: Any) -> None:
    for name, arguments in ARGUMENTS.items():
        with pytest.raises(Malformed, match=rf"use async_{name}$") as caught:
            with getattr(sql, name)(connection, **arguments):
                pass
        assert caught.value.fields["field"] == "databases"


async def expect_blocking_twins(connection: Any) -> None:
    for name, arguments in ARGUMENTS.items():
        call = getattr(sql, f"async_{name}")(connection, **arguments)
        with pytest.raises(Malformed, match=rf"use {name}$") as caught:
            await (call.__aenter__() if name == "step" else call)
        assert caught.value.fields["field"] == "connection"


def test_every_twin_is_tested() -> None:
    twins = {name for name in sql.__all__ if name.startswith("async_")}
    assert twins == {f"async_{name}" for name in (*ARGUMENTS, "transaction")}


@through(*(each for each in VARIANTS if "connection" not in each))
def test_twin_is_named(database: Database, variant: str) -> None:
    async def work(db: Program) -> None:
        if is_async(variant):
            expect_async_twins(db.connection)
        else:
            await expect_blocking_twins(db.connection)

    run(database, variant, work)


@on("postgres")
def test_twin_is_named_for_the_proxy_of_a_pool(database: Database) -> None:
    async def main() -> None:
        async with asyncpg.create_pool(database.url(), min_size=1) as pool, pool.acquire() as db:
            expect_async_twins(db)

    asyncio.run(main())


def test_participant_names_the_kind_of_function_that_its_connection_needs() -> None:
    def plain(db: Any, step: sql.Step) -> None: ...

    async def coroutine(db: Any, step: sql.Step) -> None: ...

    secret, body = b"0123456789abcdef", b'{"cluster":"c","transaction":7,"participant":"a"}'
    for work, maker, needed in (
        (plain, async_sessionmaker(), "`async def`"),
        (coroutine, sessionmaker(), "`def`"),
    ):
        endpoint = sql.participant(maker.begin, secret=secret)(work)
        with pytest.raises(TypeError, match=needed):
            asyncio.run(endpoint.async_respond(sign(secret, int(time.time()), body), body))


@on("postgres")
def test_transaction_names_the_kind_of_client_and_connection_that_it_needs(
    database: Database, raftcoord_client: Client, raftcoord_cluster: MemoryCluster
) -> None:
    plain = {"stock": database.connect()}

    async def main() -> None:
        async with (
            AsyncClient(raftcoord_cluster.address) as client,
            database.async_open("async session") as db,
        ):
            for arguments in (raftcoord_client, {"stock": db}), (client, plain):
                with pytest.raises(Malformed, match="use async_transaction"):
                    sql.transaction(*arguments).__enter__()
            with pytest.raises(Malformed, match=r"use transaction$"):
                await sql.async_transaction(client, plain).__aenter__()
            with pytest.raises(Malformed, match="pass an AsyncClient"):
                await sql.async_transaction(raftcoord_client, {"stock": db}).__aenter__()

    asyncio.run(main())


@on("postgres")
def test_function_without_a_twin_advises_a_thread(
    database: Database, raftcoord_client: Client
) -> None:
    async def main() -> None:
        async with database.async_open("async session") as db:
            with pytest.raises(Malformed, match=r"asyncio\.to_thread"):
                sql.recover(raftcoord_client, db)
            with pytest.raises(Malformed, match=r"asyncio\.to_thread"):
                with sql.branch(raftcoord_client, 1, "stock", db):
                    pass

    asyncio.run(main())
