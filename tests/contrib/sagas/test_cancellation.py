"""A cancelled task ends with CancelledError, whatever its step or message was waiting for."""

import asyncio
from contextlib import asynccontextmanager, suppress
from itertools import count

import asyncpg
import psycopg
import pytest
from msgspec.structs import replace
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from raftcoord.contrib import postgres
from tests.contrib.sagas.helpers import DO, url
from tests.contrib.sagas.services import MAIL
from tests.contrib.servers import USER

MODES = [
    "asyncpg",
    "psycopg",
    *(
        f"{driver} {kind}"
        for driver in ("asyncpg", "psycopg")
        for kind in ("session", "connection")
    ),
    "asyncpg autocommit",
]


class Base(DeclarativeBase):
    pass


class Effect(Base):
    __tablename__ = "effects"
    id: Mapped[int] = mapped_column(primary_key=True)
    action: Mapped[str]


@asynccontextmanager
async def pool(server, mode):
    """Yield a function that returns a context manager for one request's connection or session."""

    @asynccontextmanager
    async def connect_psycopg():
        async with await psycopg.AsyncConnection.connect(server.dsn) as connection:
            yield connection

    driver, _, kind = mode.partition(" ")
    if mode == "psycopg":
        yield connect_psycopg
    elif mode == "asyncpg":
        address = {"host": str(server.folder), "user": USER, "database": "postgres"}
        async with asyncpg.create_pool(min_size=1, max_size=1, **address) as made:
            yield made.acquire
    else:
        level = "AUTOCOMMIT" if kind == "autocommit" else None
        engine = create_async_engine(url(server, driver), pool_size=1, isolation_level=level)
        try:
            yield engine.begin if kind == "connection" else async_sessionmaker(engine).begin
        finally:
            await engine.dispose()


async def execute(db, query):
    await db.execute(text(query) if "sqlalchemy" in type(db).__module__ else query)


class CancelledAt:
    """An awaitable that numbers the suspensions of a coroutine, and cancels its task at some."""

    def __init__(self, coroutine, numbers):
        self._coroutine, self._numbers = coroutine, numbers

    def __await__(self):
        resume, value = self._coroutine.send, None
        for number in count():
            try:
                future = resume(value)
            except StopIteration:
                return None
            if number in self._numbers:
                asyncio.current_task().cancel()
            try:
                resume, value = self._coroutine.send, (yield future)
            except asyncio.CancelledError as error:
                resume, value = self._coroutine.throw, error


@pytest.mark.parametrize("mode", MODES)
def test_a_timeout_during_a_statement_raises_timeout_error(server, mode):
    async def main():
        async with pool(server, mode) as connect:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(None) as limit, connect() as db:
                    async with postgres.async_step(db, DO):
                        limit.reschedule(asyncio.get_running_loop().time() + 0.05)
                        await execute(db, "select pg_sleep(60)")
            async with connect() as db, postgres.async_step(db, DO) as step:
                assert step.do

    asyncio.run(main())


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(("refuses", "times"), [(False, 1), (True, 2)])
def test_cancellation_at_every_await(server, mode, refuses, times):
    """The request is then repeated on the same pool, and takes effect once."""

    async def request(connect, number, *, cancel_at=()):
        async def apply():
            if isinstance(db, AsyncSession):
                db.add(Effect(action="flushed"))
            async with postgres.async_step(db, replace(DO, uid=str(number))) as step:
                await execute(db, f"insert into effects (number) values ({number})")
                await postgres.async_send(db, MAIL)
                if refuses:
                    step.refuse()

        async with connect() as db:
            await CancelledAt(apply(), cancel_at)

    async def main():
        async with pool(server, mode) as connect:
            for number in count():
                cancel_at = range(number, number + times)
                task = asyncio.create_task(request(connect, number, cancel_at=cancel_at))
                with suppress(asyncio.CancelledError):
                    await task
                assert task.cancelled() == bool(task.cancelling())
                if not task.cancelled():
                    break
                await request(connect, number)
        return number + 1

    server.do(postgres.SETUP)
    requests = asyncio.run(main())
    assert requests > 3
    done = server.do("select number from effects where number is not null order by 1")
    assert done == ([] if refuses else [(number,) for number in range(requests)])
    assert server.do("select count(*) from raftcoord.outbox") == [(len(done),)]


@pytest.mark.parametrize("mode", MODES)
def test_a_lost_connection_does_not_replace_the_exception_of_the_block(server, mode):
    async def main():
        async with pool(server, mode) as connect:
            with pytest.raises(KeyError):
                async with connect() as db, postgres.async_step(db, DO):
                    with suppress(Exception):
                        await execute(db, "select pg_terminate_backend(pg_backend_pid())")
                    raise KeyError

    asyncio.run(main())
