"""`async_transaction` with each asynchronous driver, also if its task is cancelled."""

import asyncio
import types
from contextlib import suppress
from datetime import timedelta
from itertools import count

import pytest
from sqlalchemy import event, text
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker

from raftcoord.client import Misused
from raftcoord.contrib import sql
from raftcoord.contrib.mysql import handover, xa
from raftcoord.contrib.postgres import blockers
from raftcoord.contrib.sql import cancellation
from raftcoord.errors import OutcomeUnknown, TransactionDecided
from tests.cluster.harness import wait_for
from tests.contrib.harness.helpers import absent_standby
from tests.contrib.sql.banks import WITHDRAWAL
from tests.contrib.sql.databases import on, through
from tests.contrib.sql.pools import Pool, serve, transaction
from tests.contrib.sql.programs import ASYNC_ON_SERVERS, MAIL, Effect, count_rows, effects

pytestmark = pytest.mark.usefixtures("tables")
each_driver = through(
    *("postgres asyncpg", "postgres asyncpg session", "postgres psycopg_async session"),
    *("mariadb asyncmy session", "mysql aiomysql"),
)


@pytest.fixture
def run(database, variant, raftcoord_cluster):
    """Provide a function that awaits `work(client, db)` on one connection."""

    def run(work):
        async def main(client):
            async with Pool(database, variant) as pool, pool.request() as db:
                await work(client, db)

        serve(raftcoord_cluster, variant, main)

    return run


@through(*ASYNC_ON_SERVERS)
def test_a_part_commits_or_rolls_back_with_its_fence_and_message(bank, run):
    async def work(client, db):
        async def withdraw():
            await db.call("fence", name="account", token=1)
            await db.call("send", MAIL)
            await db.execute(WITHDRAWAL)

        with pytest.raises(KeyError):
            async with sql.async_transaction(client, {"east": db.connection}) as aborted:
                await withdraw()
                raise KeyError
        async with sql.async_transaction(client, {"l'est \\ é": db.connection}) as done:
            await withdraw()
        assert (aborted.decision, done.decision, done.left) == ("abort", "commit", [])
        assert (bank.state(aborted.id), bank.state(done.id)) == ("aborted", "finished")

    run(work)
    assert (bank.amount(), count_rows(bank.database, "outbox")) == (70, 1)


@through("postgres asyncpg session", "postgres psycopg_async session", "mariadb asyncmy session")
def test_a_session_cannot_commit_half(bank, run):
    async def work(client, db):
        with pytest.raises(Exception, match=r"two-phase|XAER_RMFAIL"):
            async with transaction(client, east=db):
                await db.execute(WITHDRAWAL)
                await db.connection.commit()

    run(work)
    assert bank.amount() == 100


@through("postgres asyncpg", "postgres psycopg_async")
def test_the_drivers_own_transaction_in_the_block_is_a_savepoint(bank, run):
    async def work(client, db):
        with pytest.raises(KeyError):
            async with transaction(client, east=db):
                async with db.connection.transaction():
                    await db.execute(WITHDRAWAL)
                raise KeyError
        with pytest.raises(Exception, match="current transaction is aborted"):
            async with transaction(client, east=db):
                await db.execute(WITHDRAWAL)
                with suppress(Exception):
                    await db.execute("select 1 / 0")

    run(work)
    assert bank.amount() == 100


@through("postgres asyncpg session", "mariadb aiomysql session")
def test_a_session_that_has_read_is_told_the_remedy_which_works(database, run):
    async def work(client, db):
        await db.execute("select * from effects")
        with pytest.raises(Misused, match=r"current user\. Call commit\(\)"):
            async with transaction(client, east=db):
                pytest.fail("the block has run")
        await db.connection.commit()
        async with transaction(client, east=db):
            db.connection.add(Effect(action="flushed"))

    run(work)
    assert effects(database) == ["flushed"]


@on("postgres")
def test_a_hook_sets_the_tenant_of_a_session_that_belongs_to_the_task(database, raftcoord_cluster):
    async def main(client):
        engine = database.engine("asyncpg")
        session = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)

        @event.listens_for(session().sync_session, "after_begin")
        def set_tenant(session, transaction, connection):
            connection.execute(text("set local app.tenant = 'north'"))

        async with sql.async_transaction(client, {"east": session}):
            await session.execute(text("insert into effects select current_setting('app.tenant')"))
        await session.remove()
        await engine.dispose()

    serve(raftcoord_cluster, "async", main)
    assert effects(database) == ["north"]


@through("postgres asyncpg session")
def test_a_second_block_reads_an_object_of_the_first_again(database, run):
    async def work(client, db):
        async with transaction(client, east=db):
            db.connection.add(first := Effect(action="a"))
        async with transaction(client, east=db):
            assert await db.connection.get(Effect, "a") is first
            first.action += "b"

    run(work)
    assert effects(database) == ["ab"]


@each_driver
def test_the_timeout_ends_a_wait_for_a_row(bank, run, monkeypatch):
    monkeypatch.setattr(blockers, "MIN_AGE", 0.0)
    monkeypatch.setattr(xa, "MIN_AGE", timedelta(0))
    gid = bank.decided()[1].abandon()

    async def work(client, db):
        with pytest.raises(TransactionDecided, match="timed out") as caught:
            async with sql.async_transaction(client, {"east": db.connection}, timeout=1):
                await db.execute(WITHDRAWAL)
        assert gid in str(caught.value)

    run(work)


@through("postgres asyncpg", "postgres psycopg_async")
def test_an_unreplicated_prepare_aborts(bank, run):
    async def work(client, db):
        async with transaction(client, east=db):  # it creates the tables
            pass
        with absent_standby(bank.database.server), pytest.raises(Exception, match="canceling wait"):
            async with transaction(client, east=db):
                await db.execute(WITHDRAWAL)

    run(work)
    assert bank.amount() == 100


@through("postgres asyncpg session begin", "mariadb asyncmy session")
def test_an_unknown_decision_reaches_the_caller(bank, variant, raftcoord_cluster, monkeypatch):
    async def unreachable(*_):
        raise OutcomeUnknown("no answer", reason="no-answer", idempotency_key=None)

    async def main(client):
        async with Pool(bank.database, variant) as pool:
            with pytest.raises(OutcomeUnknown, match="finishes the prepared parts"):
                async with pool.request() as db, transaction(client, east=db) as done:
                    await db.execute(WITHDRAWAL)
                    monkeypatch.setattr("raftcoord.client.transactions._send", unreachable)
        monkeypatch.undo()
        assert (done.decision, len(bank.database.server.prepared())) == (None, 1)
        bank.client.attach(done.id).vote("east")

    serve(raftcoord_cluster, variant, main)
    assert (bank.recover_released(), bank.amount()) == (["committed"], 70)


class Canceller:
    """Cancels the present task at one suspension, of itself or of a task that it has started.

    Args:
        repeats: cancel again in each turn of the loop, as anyio's scopes do.
    """

    def __init__(self, number, *, repeats):
        self.has_cancelled = False
        self._left = number
        self._repeats = repeats
        self._task = None

    async def run(self, coroutine):
        loop = asyncio.get_running_loop()
        self._task = asyncio.current_task()
        loop.set_task_factory(self._start_task)
        try:
            await self._counted(coroutine)
        finally:
            loop.set_task_factory(None)
            self._task = None

    def _start_task(self, loop, coroutine, **options):
        async def counted():
            return await self._counted(coroutine)

        task = asyncio.Task(counted(), loop=loop, **options)
        task.add_done_callback(lambda _: coroutine.close())
        return task

    @types.coroutine
    def _counted(self, coroutine):
        resume, value = coroutine.send, None
        while True:
            try:
                future = resume(value)
            except StopIteration as end:
                return end.value
            self._left -= 1
            if self._left == -1:
                self._cancel()
            try:
                resume, value = coroutine.send, (yield future)
            except BaseException as error:  # noqa: BLE001
                resume, value = coroutine.throw, error

    def _cancel(self):
        if self._task is not None:
            self.has_cancelled = True
            self._task.cancel()
            if self._repeats:
                asyncio.get_running_loop().call_soon(self._cancel)


ONE_FOR_EACH_MODE = (
    ("postgres", "psycopg_async", "asyncpg pool", "once"),
    ("mysql", "aiomysql session begin", "psycopg_async session", "repeated"),
    ("mariadb", "asyncmy", "asyncpg session begin", "without grace"),
)
"""These cases have each server, each driver and each mode."""
FURTHER_PAIRS = (
    ("mariadb", "asyncmy session", "asyncpg session", "once"),
    ("mariadb", "asyncmy session", "asyncpg session", "repeated"),
    ("mysql", "aiomysql connection", "psycopg_async", "without grace"),
    ("mariadb", "aiomysql", "asyncpg pool", "repeated"),
)


def each_cancellation(deferred=()):
    """Run a test with each of the cases above. The deferred ones are `before_release`."""
    cases = [
        pytest.param(*case, marks=pytest.mark.before_release if case in deferred else ())
        for case in (*ONE_FOR_EACH_MODE, *FURTHER_PAIRS)
    ]
    names = "database", "variant", "other", "mode"
    return pytest.mark.parametrize(names, cases, indirect=["database"])


@each_cancellation()
def test_cancellation_at_every_await(bank, variant, other, mode, raftcoord_cluster, monkeypatch):
    """Without grace, the cancellation also interrupts the commit and the clean-up."""
    if mode == "without grace":
        monkeypatch.setattr(cancellation, "GRACE", 0)
        monkeypatch.setattr(cancellation, "REPEAT", 0)
    bank.other.do("create table effects (action text)")
    begun = {}

    async def transfer(client, label, east, west):
        async with transaction(client, east=east, west=west) as begun[label]:
            await east.work(label)
            await asyncio.sleep(0)  # a wait that is not for a database
            await west.work(label)

    async def request(client, pools, label, canceller):
        async with pools[0].request() as east, pools[1].request() as west:
            try:
                await canceller.run(transfer(client, label, east, west))
            except asyncio.CancelledError:
                for db in east, west:
                    await expect_closed_or_clean(db)
                raise

    async def main(client):
        async with Pool(bank.database, variant) as east, Pool(bank.other, other) as west:
            never = Canceller(10**6, repeats=False)
            await request(client, (east, west), "first", never)
            for number in count():
                canceller = Canceller(number, repeats=mode != "once")
                task = asyncio.create_task(request(client, (east, west), str(number), canceller))
                with suppress(asyncio.CancelledError):
                    await task
                assert task.cancelled() == canceller.has_cancelled, number
                if not task.cancelled():
                    break
                if mode != "without grace":
                    assert bank.database.server.prepared() == bank.other.server.prepared() == []
                await request(client, (east, west), "next", never)
        return number

    assert serve(raftcoord_cluster, variant, main) > 30
    raftcoord_cluster.advance(60)  # for the transactions whose beginning was cancelled
    bank.recover_released()
    bank.recover(bank.other)
    assert bank.database.server.prepared() == bank.other.server.prepared() == []
    committed = set(effects(bank.database))
    assert committed == set(effects(bank.other))
    for label, done in begun.items():
        assert bank.client.transaction_state(done.id)["decision"] == (
            "commit" if label in committed else "abort"
        )
        if done.decision is not None or mode != "without grace":
            assert (done.decision == "commit") == (label in committed), label
    assert len(committed) > 5, "some transactions commit although they were cancelled"


@each_cancellation(deferred=FURTHER_PAIRS)
def test_repeat_with_a_key_after_a_cancellation_at_every_await(
    bank, variant, other, mode, raftcoord_cluster, monkeypatch
):
    monkeypatch.setattr(handover, "DELAY", 0)
    if mode == "without grace":
        monkeypatch.setattr(cancellation, "GRACE", 0)
        monkeypatch.setattr(cancellation, "REPEAT", 0)
    bank.other.do("create table effects (action text)")
    repeats = []

    async def transfer(client, key, east, west):
        try:
            async with transaction(client, key=key, east=east, west=west) as done:
                await east.work(key)
                await west.work(key)
                done.result = key
        except sql.AlreadyCommitted as earlier:
            repeats.append(earlier.result)

    async def request(client, pools, key, canceller):
        async with pools[0].request() as east, pools[1].request() as west:
            await canceller.run(transfer(client, key, east, west))

    def is_recovered():
        raftcoord_cluster.advance(60)  # for a transaction that is still undecided
        for database in bank.database, bank.other:
            bank.recover(database)
        return bank.database.server.prepared() == bank.other.server.prepared() == []

    async def main(client):
        async with Pool(bank.database, variant) as east, Pool(bank.other, other) as west:
            never = Canceller(10**6, repeats=False)
            await request(client, (east, west), "first", never)
            for number in count():
                canceller = Canceller(number, repeats=mode != "once")
                task = asyncio.create_task(request(client, (east, west), str(number), canceller))
                with suppress(asyncio.CancelledError):
                    await task
                assert task.cancelled() == canceller.has_cancelled, number
                if mode == "without grace":
                    await asyncio.to_thread(wait_for, is_recovered, "the end of all parts")
                await request(client, (east, west), str(number), never)
                if not task.cancelled():
                    break
        return number

    keys = list(map(str, range(serve(raftcoord_cluster, variant, main) + 1)))
    assert effects(bank.database) == effects(bank.other) == sorted(["first", *keys])
    assert 5 < len(repeats) < len(keys) - 20
    assert set(repeats) < set(keys)


async def expect_closed_or_clean(db):
    """Check a session, or a driver's own connection, which no pool of SQLAlchemy replaces."""
    connection = db.connection
    if hasattr(connection, "sync_session"):
        assert not connection.in_nested_transaction()
    elif hasattr(connection, "pgconn") and not connection.closed:
        assert (connection.info.transaction_status.name, connection.autocommit) == ("IDLE", False)
        await connection.commit()  # it raises in a two-phase transaction
    elif hasattr(connection, "get_autocommit") and _is_open(connection):
        async with connection.cursor() as cursor:
            await cursor.execute("select @@wait_timeout > 60, @@lock_wait_timeout > 60")
            assert await cursor.fetchone() == (1, 1)
            await cursor.execute("set transaction read write")  # it fails in a transaction


def _is_open(mysql):
    return mysql.connected if hasattr(mysql, "connected") else not mysql.closed
