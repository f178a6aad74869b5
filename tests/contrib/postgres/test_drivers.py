"""What is special about PostgreSQL's drivers. `tests.contrib.sql` has the common cases."""

import asyncio
import subprocess
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from typing import Any

import pytest
from msgspec.structs import replace
from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from raftcoord.client import Client, Misused
from raftcoord.contrib import postgres, sql
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for
from tests.contrib.harness.helpers import absent_standby
from tests.contrib.harness.servers import USER, Bouncer, Server
from tests.contrib.postgres.helpers import DO, STOCK
from tests.contrib.postgres.participants import effects, listening
from tests.contrib.postgres.services import DRIVERS, MAIL, Service, connect_asyncpg, service

MODES = [*DRIVERS, *(f"{name} autocommit" for name in DRIVERS if name != "asyncpg")]


@pytest.fixture
def using(server: Server, mode: str) -> Callable[..., Any]:
    """Provide a function that runs a coroutine function on a new connection."""

    def run(work: Callable[[Service], Awaitable[Any]], **options: str) -> Any:
        async def main() -> Any:
            async with service(server, mode, **options) as db:
                return await work(db)

        return asyncio.run(main())

    return run


async def apply(db: Service) -> tuple[int, bytes]:
    async with db.step(DO) as step:
        await db.work("do" if step.do else "unconditional")
        await db.send()
        step.result = "ä"
    return step.response.status, step.response.body


def messages(server: Server) -> int:
    return server.do("select count(*) from raftcoord.outbox")[0][0]


@pytest.mark.parametrize("mode", MODES)
def test_a_block_that_catches_an_error_is_repeated(
    server: Server, using: Callable[..., Any]
) -> None:
    async def fail(db: Service) -> None:
        with pytest.raises(Exception, match=r"(?i)transaction|savepoint"):
            async with db.step(DO) as step:
                await db.work("failed")
                with suppress(Exception):
                    await db.execute("wrong")
        with pytest.raises(Misused, match="has not committed"):
            _ = step.response

    using(fail)
    assert (using(apply)[0], effects(server)) == (200, {STOCK: "do"})


@pytest.mark.parametrize("mode", DRIVERS)
def test_a_duplicate_waits_for_the_original(server: Server, using: Callable[..., Any]) -> None:
    """Under this isolation level it then fails to serialize, which the step retries."""

    async def original(db: Service) -> tuple[int, bytes]:
        async with db.step(DO):
            await db.work("do")
            duplicate = asyncio.get_running_loop().run_in_executor(
                None, lambda: using(apply, default_transaction_isolation="serializable")
            )
            query = "select count(*) from pg_locks where not granted"
            wait_for(lambda: server.do(query) == [(1,)], "the duplicate waits")
        return await duplicate

    server.do(postgres.SETUP)
    assert (using(original), effects(server)) == ((200, b"null"), {STOCK: "do"})


@pytest.mark.parametrize("mode", DRIVERS)
def test_no_response_without_the_standby(server: Server, using: Callable[..., Any]) -> None:
    with absent_standby(server), pytest.raises(Exception, match="canceling wait"):
        using(apply, synchronous_commit="off", client_min_messages="error")
    assert (using(apply)[0], effects(server)) == (200, {STOCK: "do"})


@pytest.mark.parametrize("mode", ["psycopg2"])
def test_a_warning_of_a_deferred_trigger_is_no_failure(
    server: Server, using: Callable[..., Any]
) -> None:
    server.do(
        f"{postgres.SETUP} create function raftcoord.warn() returns trigger language plpgsql as"
        " $$ begin raise warning 'late'; return null; end $$;"
        " create constraint trigger warn after insert on effects initially deferred"
        " for each row execute function raftcoord.warn()"
    )
    assert using(apply)[0] == 200


@pytest.mark.parametrize("mode", DRIVERS)
def test_a_message_commits_with_the_transaction(server: Server, using: Callable[..., Any]) -> None:
    async def work(db: Service) -> list[str]:
        with suppress(KeyError):
            async with db.transaction():
                await db.send()
                raise KeyError
        async with db.transaction():
            return [await db.send(meta={"a": "100%"}), await db.send(order="ä")]

    plain, ordered = using(work)
    rows = server.do("select key, urls, meta from raftcoord.outbox")
    assert rows == [(plain, MAIL, {"a": "100%"})]
    rows = server.do("select key, arguments from raftcoord.queue")
    assert rows == [(ordered, {"urls": MAIL, "meta": {}})]


@pytest.mark.parametrize("mode", ["asyncpg", *MODES[len(DRIVERS) :]])
def test_autocommit_sends_nothing(server: Server, using: Callable[..., Any]) -> None:
    with pytest.raises(Misused, match="inside a transaction"):
        using(Service.send)
    assert messages(server) == 0


@pytest.mark.parametrize("mode", DRIVERS)
def test_missing_rights_come_with_advice(server: Server, using: Callable[..., Any]) -> None:
    server.do(postgres.SETUP)
    for table in ("steps", "outbox"):
        with pytest.raises(Misused, match=f"permission denied for table {table}: ") as caught:
            using(apply, user="app")
        server.do(caught.value.detail.split("`")[1])
    assert using(apply, user="app")[0] == 200


def on_one_pooled_connection(server: Server, work: Callable[..., Awaitable[None]]) -> None:
    """Pass `work` a function that opens a session on asyncpg, and one that applies a request."""

    async def main() -> None:
        engine = create_async_engine(
            "postgresql+asyncpg://", async_creator=lambda: connect_asyncpg(server), pool_size=1
        )
        begin = async_sessionmaker(engine).begin

        async def request(uid: object) -> None:
            async with begin() as session, sql.async_step(session, replace(DO, uid=str(uid))):
                await session.execute(text("select 1"))

        try:
            await work(begin, request)
        finally:
            await engine.dispose()

    asyncio.run(main())


def test_a_cancelled_step_leaves_no_transaction_in_the_pool(server: Server) -> None:
    """The next session's commit would only release a savepoint."""

    async def work(begin: Callable[..., Any], request: Callable[..., Any]) -> None:
        await request("first")
        for turns in range(12):
            task = asyncio.create_task(request(turns))
            for _ in range(turns):
                await asyncio.sleep(0)
            task.cancel()
            await asyncio.wait([task])
            async with begin() as session:
                await session.execute(text("insert into effects default values"))
            assert server.do("select count(*) from effects") == [(turns + 1,)]

    on_one_pooled_connection(server, work)


def test_a_lost_connection_leaves_the_pool(server: Server) -> None:
    async def work(begin: Callable[..., Any], request: Callable[..., Any]) -> None:
        async with begin() as session:
            raw = (await (await session.connection()).get_raw_connection()).driver_connection
        raw.terminate()
        with pytest.raises(Misused, match="closed"):
            await request(1)
        await request(2)

    on_one_pooled_connection(server, work)
    assert server.do("select id from raftcoord.steps") == [("2",)]


def test_asyncpg_behind_pgbouncer(server: Server) -> None:
    """The second client gets the server connection of the first, with its named statements."""
    program = f"""
import asyncio, sys, asyncpg
from raftcoord.client import Message
from raftcoord.contrib import sql
async def main():
    db = await asyncpg.connect(host=sys.argv[1], port=6432, user={USER!r}, database="alias")
    async with sql.async_step(db, Message("test", 1, sys.argv[2])):
        await sql.async_send(db, {MAIL!r})
    await db.close()
asyncio.run(main())
"""
    with closing(Bouncer(server)) as bouncer:
        for name in "ab":
            subprocess.run([sys.executable, "-c", program, bouncer.folder, name], check=True)
    assert messages(server) == 2


def test_an_asyncpg_endpoint_closes_its_connections(
    server: Server, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    secret, opened = raftcoord_cluster.enable_callbacks(), []

    async def stock(db: Any, step: sql.Step) -> None:
        opened.append(db)
        await db.execute("insert into effects values (default, 0, 'stock', 'do')")

    endpoint = sql.participant(lambda: connect_asyncpg(server), secret=secret)(stock)
    with listening(lambda *request: asyncio.run(endpoint.async_respond(*request))) as url:
        assert raftcoord_client.saga({"stock": url}).wait(30, until="finished") == "commit"
    assert ([db.is_closed() for db in opened], effects(server)) == ([True], {STOCK: "do"})
