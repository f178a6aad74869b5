"""A function that gets the other kind of connection, blocking or asynchronous, names its twin."""

import asyncio
import time
from typing import Any

import asyncpg
import pytest
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import sessionmaker

from raftcoord.client import Client
from raftcoord.contrib import postgres
from raftcoord.errors import Malformed
from raftcoord.server.saga_callbacks.messages import sign
from tests.contrib.sagas.helpers import DO
from tests.contrib.sagas.services import DRIVERS, MAIL, service
from tests.contrib.servers import USER, Server

ARGUMENTS = {
    "fence": {"name": "stock", "token": 1},
    "saga": {"urls": MAIL},
    "send": {"urls": MAIL},
    "step": {"message": DO},
}


def expect_async_twins(connection: Any) -> None:
    for name, arguments in ARGUMENTS.items():
        with pytest.raises(Malformed, match=rf"use async_{name}$") as caught:
            with getattr(postgres, name)(connection, **arguments):
                pass
        assert caught.value.fields["field"] == "databases"


async def expect_blocking_twins(connection: Any) -> None:
    for name, arguments in ARGUMENTS.items():
        call = getattr(postgres, f"async_{name}")(connection, **arguments)
        with pytest.raises(Malformed, match=rf"use {name}$") as caught:
            await (call.__aenter__() if name == "step" else call)
        assert caught.value.fields["field"] == "connection"


def test_every_twin_is_tested() -> None:
    twins = {name for name in postgres.__all__ if name.startswith("async_")}
    assert twins == {f"async_{name}" for name in ARGUMENTS}


@pytest.mark.parametrize("driver", ["psycopg", "async-psycopg", *DRIVERS])
def test_twin_is_named(server: Server, driver: str) -> None:
    async def main() -> None:
        async with service(server, driver) as db:
            if "async" in driver:
                expect_async_twins(db.connection)
            else:
                await expect_blocking_twins(db.connection)

    asyncio.run(main())


def test_twin_is_named_for_the_proxy_of_a_pool(server: Server) -> None:
    async def main() -> None:
        options = {"host": str(server.folder), "user": USER, "min_size": 1}
        async with asyncpg.create_pool(**options) as pool, pool.acquire() as connection:
            expect_async_twins(connection)

    asyncio.run(main())


def test_participant_names_the_kind_of_function_that_its_connection_needs() -> None:
    def plain(db: Any, step: postgres.Step) -> None: ...

    async def coroutine(db: Any, step: postgres.Step) -> None: ...

    secret, body = b"0123456789abcdef", b'{"cluster":"c","transaction":7,"participant":"a"}'
    for work, maker, needed in (
        (plain, async_sessionmaker(), "`async def`"),
        (coroutine, sessionmaker(), "`def`"),
    ):
        endpoint = postgres.participant(maker.begin, secret=secret)(work)
        with pytest.raises(TypeError, match=needed):
            asyncio.run(endpoint.async_respond(sign(secret, int(time.time()), body), body))


def test_function_without_a_twin_advises_a_thread(server: Server, raftcoord_client: Client) -> None:
    async def main() -> None:
        async with service(server, "sqlalchemy+asyncpg") as db:
            with pytest.raises(Malformed, match=r"asyncio\.to_thread"):
                postgres.recover(raftcoord_client, db.connection)
            with pytest.raises(Malformed, match=r"asyncio\.to_thread"):
                with postgres.branch(raftcoord_client, 1, "stock", db.connection):
                    pass

    asyncio.run(main())
