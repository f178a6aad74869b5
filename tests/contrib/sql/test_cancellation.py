"""A cancelled task ends with CancelledError, whatever its step or message was waiting for."""

import asyncio
from contextlib import asynccontextmanager, suppress
from itertools import count

import asyncpg
import pytest
from msgspec.structs import replace
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker

from raftcoord.contrib import sql
from raftcoord.contrib.sql import cancellation
from tests.contrib.sql.databases import execute, on, through
from tests.contrib.sql.programs import (
    ASYNC_ON_SERVERS,
    DO,
    MAIL,
    Effect,
    Program,
    count_rows,
    effects,
    insert,
)

pytestmark = pytest.mark.usefixtures("tables")


@asynccontextmanager
async def pool(database, variant):
    """Yield a function that returns a context manager for one request's connection or session."""
    if "session" in variant or "connection" in variant:
        engine = database.engine(variant)
        try:
            yield engine.begin if "connection" in variant else async_sessionmaker(engine).begin
        finally:
            await engine.dispose()
    elif variant.strip() == "asyncpg":
        async with asyncpg.create_pool(database.url(), min_size=1, max_size=1) as made:
            yield made.acquire
    else:
        yield lambda: database.async_open(variant)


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
            except BaseException as error:  # noqa: BLE001
                resume, value = self._coroutine.throw, error


@through(*ASYNC_ON_SERVERS)
def test_a_timeout_during_a_statement_raises_timeout_error(database, variant):
    async def main():
        async with pool(database, variant) as connect:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(None) as limit, connect() as db:
                    async with sql.async_step(db, DO):
                        limit.reschedule(asyncio.get_running_loop().time() + 0.05)
                        await Program(db, variant).execute("delete from effects")
            blocker.rollback()
            async with connect() as db, sql.async_step(db, DO) as step:
                assert step.do

    database.do(insert("locked"))
    blocker = database.connect()
    execute(blocker, "delete from effects")
    asyncio.run(main())
    assert effects(database) == ["locked"]


@through(*ASYNC_ON_SERVERS, "sqlite aiosqlite", "sqlite aiosqlite session")
@pytest.mark.parametrize(("refuses", "times"), [(False, 1), (True, 2)])
def test_cancellation_at_every_await(database, variant, refuses, times):
    """The request is then repeated on the same pool, and takes effect once."""

    async def request(connect, number, *, cancel_at=()):
        async def apply():
            if isinstance(db, AsyncSession):
                db.add(Effect(action="flushed"))
            async with sql.async_step(db, replace(DO, uid=str(number))) as step:
                await Program(db, variant).work(str(number))
                await sql.async_send(db, MAIL)
                if refuses:
                    step.refuse()

        async with connect() as db:
            await CancelledAt(apply(), cancel_at)

    async def main():
        async with pool(database, variant) as connect:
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

    sql.setup(database.connect())
    requests = asyncio.run(main())
    assert requests > 3
    done = sorted(int(action) for action in effects(database) if action != "flushed")
    assert done == ([] if refuses else list(range(requests)))
    assert count_rows(database, "outbox") == len(done)


@through(*ASYNC_ON_SERVERS)
def test_a_lost_connection_does_not_replace_the_exception_of_the_block(database, variant):
    kill = "kill connection_id()"
    if database.kind == "postgres":
        kill = "select pg_terminate_backend(pg_backend_pid())"

    async def main():
        async with pool(database, variant) as connect:
            with pytest.raises(KeyError):
                async with connect() as db, sql.async_step(db, DO):
                    with suppress(Exception):
                        await Program(db, variant).execute(kill)
                    raise KeyError

    asyncio.run(main())


@through(*(variant for variant in ASYNC_ON_SERVERS if "session" in variant))
def test_an_earlier_timeout_does_not_turn_a_failed_flush_into_a_cancellation(database, variant):
    async def main():
        async with pool(database, variant) as connect:
            try:
                await asyncio.wait_for(asyncio.Event().wait(), 0.001)
            except TimeoutError:
                async with connect() as session, sql.async_step(session, DO):
                    session.add(Effect(action="do"))

    database.do("drop table effects")
    with pytest.raises(DBAPIError):
        asyncio.run(main())


@on("sqlite")
def test_clean_ups_after_one_cancellation_share_its_grace(monkeypatch):
    monkeypatch.setattr(cancellation, "GRACE", 600)
    delays = []

    async def main():
        loop, error = asyncio.get_running_loop(), asyncio.CancelledError()
        call_later, time = loop.call_later, loop.time
        loop.call_later = lambda delay, call: delays.append(delay) or call_later(delay, call)
        for elapsed in 0, 300, 900:
            loop.time = lambda elapsed=elapsed: time() + elapsed
            with pytest.raises(asyncio.CancelledError):
                await cancellation.uninterrupted(asyncio.sleep(0), error)

    asyncio.run(main())
    assert delays == [
        pytest.approx(600, abs=60),
        pytest.approx(300, abs=60),
        cancellation.MIN_GRACE,
    ]
