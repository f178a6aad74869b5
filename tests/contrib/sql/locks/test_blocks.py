"""A block commits under its lock or not at all, and reports which."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, contextmanager
from contextvars import copy_context
from itertools import count
from unittest.mock import patch

import pytest
from sqlalchemy import Column, Integer, event
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    mapped_column,
    registry,
    scoped_session,
    sessionmaker,
)
from sqlalchemy.orm.exc import FlushError

from raftcoord.client import AsyncClient, Grant, GuardFailed, LockLost, Malformed, Misused
from raftcoord.contrib import sql
from tests.cluster.harness import wait_for
from tests.contrib.sql import sources
from tests.contrib.sql.databases import KINDS, execute, is_async, on
from tests.contrib.sql.locks.shop import visit
from tests.contrib.sql.programs import (
    SERVERS,
    Effect,
    Program,
    count_rows,
    effects,
    finish,
    insert,
)
from tests.contrib.sql.sources import cases, count_connections, each_source

some_sources = pytest.mark.parametrize(
    ("database", "make", "variant", "relays"),
    [
        *cases(sources.django, ""),
        *cases(sources.connect, "", "async"),
        *cases(sources.sessions, "", "async", kinds=["postgres"]),
    ],
    indirect=["database"],
)


@each_source
def test_block_commits_or_rolls_back(database, make, variant, relays, raftcoord_cluster):
    async def work(shop):
        for action in "first", "fails", "second":
            try:
                async with shop.lock("bolt", "nut", wait=20) as db:
                    connections.append(db)  # the garbage collector must not hide a leak
                    await Program(db, variant).work(action)
                    if action == "fails":
                        raise KeyError(action)
            except KeyError:
                failures.append(action)

    connections, failures = [], []
    visit(raftcoord_cluster, database, make, variant, work)
    assert (effects(database), failures) == (["first", "second"], ["fails"])
    assert count_rows(database, "fences") == 2
    if make is not sources.django and make is not sources.django_pool:  # Django keeps its own
        wait_for(lambda: not count_connections(database), "the connections to close", 20)


@some_sources
def test_known_loss_rolls_back(database, make, variant, relays, raftcoord_cluster):
    async def work(shop):
        with pytest.raises(LockLost):
            async with shop.lock("bolt") as db:
                raftcoord_cluster.advance(16)
                await Program(db, variant).work("lost")
                reached.append("the end")
        async with shop.lock("bolt") as db:
            await Program(db, variant).work("next")

    reached = []
    visit(raftcoord_cluster, database, make, variant, work)
    assert (effects(database), reached) == (["next"], ["the end"])


@some_sources
def test_higher_token_keeps_the_block_from_running(
    database, make, variant, relays, raftcoord_cluster
):
    async def work(shop):
        async with shop.lock("nut"):
            pass
        database.do(f"update {database.table('fences')} set token = token + 1000")
        with pytest.raises(GuardFailed, match="nut"):
            async with shop.lock("bolt", "nut"):
                pytest.fail("the block has run")

    visit(raftcoord_cluster, database, make, variant, work)


@some_sources
def test_outage_does_not_fail_the_block(database, make, variant, relays, raftcoord_cluster, caplog):
    async def work(shop):
        async with shop.lock("bolt") as db:
            await Program(db, variant).work("sold")
            raftcoord_cluster.stop_leading()
        assert "release" not in caplog.text, "the block has waited for its release to fail"
        raftcoord_cluster.lead_again()

    visit(raftcoord_cluster, database, make, variant, work)
    assert effects(database) == ["sold"]


@pytest.mark.parametrize("variant", ["", "async"])
@pytest.mark.parametrize("fault", ["loss", "error"])
@on("sqlite")
def test_fault_after_the_commit_is_not_raised(database, variant, fault, raftcoord_cluster, caplog):
    def strike():
        if fault == "error":
            raise OSError("the pool is broken")
        raftcoord_cluster.advance(16)

    @contextmanager
    def blocking():
        yield database.connect()
        strike()

    @asynccontextmanager
    async def asynchronous():
        async with database.async_open() as connection:
            yield connection
        strike()

    async def make(*_):
        return sources.Source(asynchronous if is_async(variant) else blocking)

    async def work(shop):
        async with shop.lock("bolt") as db:
            await Program(db, variant).work("sold")

    visit(raftcoord_cluster, database, make, variant, work)
    assert effects(database) == ["sold"]
    assert ("the pool is broken" in caplog.text) == (fault == "error")


@on("sqlite")
def test_loss_before_the_fence_keeps_the_block_from_running(database, raftcoord_cluster):
    def connect_slowly():
        raftcoord_cluster.advance(16)
        return database.connect()

    with raftcoord_cluster.client() as client:
        shop = sql.Database(connect_slowly)
        with pytest.raises(LockLost), shop.lock(client, "bolt"):
            pytest.fail("the block has run")
        with sql.Database(database.connect).lock(client, "bolt") as db:
            execute(db, "update raftcoord_fences set token = token + 1000")
        with pytest.raises(LockLost), shop.lock(client, "bolt"):
            pytest.fail("the block has run")


@pytest.mark.parametrize("variant", ["", "async"])
@on("sqlite")
def test_closing_client_lets_the_block_commit(database, variant, raftcoord_cluster):
    async def work(shop):
        is_told = asyncio.Event() if variant else threading.Event()
        async with shop.lock("bolt", on_lost=lambda _: is_told.set()) as db:
            if variant:
                closing = asyncio.create_task(shop.client.close())
            else:
                closing = threads.submit(shop.client.close)
            await finish(is_told.wait())
            await Program(db, variant).work("sold")
            assert not closing.done()
        await finish(closing if variant else closing.result())

    with ThreadPoolExecutor(1) as threads:
        visit(raftcoord_cluster, database, sources.connect, variant, work)
    assert effects(database) == ["sold"]


@on("postgres")
def test_failed_commit_raises(database, raftcoord_client):
    database.do("create table effects (action text unique initially deferred)")
    shop = sql.Database(database.connect)
    with pytest.raises(Exception, match="duplicate key"), shop.lock(raftcoord_client, "a") as db:
        execute(db, "insert into effects values ('same'), ('same')")


@some_sources
def test_block_must_not_commit(database, make, variant, relays, raftcoord_cluster):
    async def work(shop):
        with pytest.raises(Exception, match=r"(?i)do not commit|forbidden"):
            async with shop.lock("bolt") as db:
                if hasattr(db, "commit"):
                    await finish(db.commit())
                else:
                    await db.execute("commit")

    visit(raftcoord_cluster, database, make, variant, work)


@on(*SERVERS)
@pytest.mark.usefixtures("tables")
def test_several_names_see_the_commit_that_they_waited_for(database, raftcoord_client, rivals):
    def read(db):
        with sql.Database(lambda: db).lock(raftcoord_client, "bolt", "nut"):
            return execute(db, "select action from effects")

    former = database.connect()
    sql.setup(former)
    sql.fence(former, name="nut", token=0, kind="lock")
    execute(former, insert("former"))
    reading = rivals.start(read)
    former.commit()
    assert reading.result() == [("former",)]


@on(*SERVERS)
def test_table_of_fences_is_committed_before_the_first_block(database, raftcoord_client):
    with sql.Database(database.connect).lock(raftcoord_client, "bolt"):
        assert count_rows(database, "fences") == 0


@pytest.mark.parametrize(
    ("database", "query", "expected"),
    [
        ("postgres", "show idle_in_transaction_session_timeout", "12s"),
        ("mysql", "select @@wait_timeout", 12),
    ],
    indirect=["database"],
)
def test_database_ends_a_pause_of_four_ttls(database, query, expected, raftcoord_client):
    with sql.Database(database.connect).lock(raftcoord_client, "bolt", ttl=3) as db:
        assert execute(db, query) == [(expected,)]


@on(*KINDS)
def test_cancellation_rolls_back_and_releases(database, raftcoord_cluster):
    async def work(shop):
        async def hold():
            async with shop.lock("bolt") as db:
                await Program(db, "async").work("cancelled")
                has_written.set()
                await asyncio.Event().wait()

        has_written = asyncio.Event()
        holder = asyncio.create_task(hold())
        await has_written.wait()
        holder.cancel()
        with pytest.raises(asyncio.CancelledError):
            await holder
        async with shop.lock("bolt") as db:
            await Program(db, "async").work("next")

    visit(raftcoord_cluster, database, sources.scoped, "async", work)
    assert effects(database) == ["next"]


@on("sqlite")
@pytest.mark.parametrize("variant", ["", "async"])
@pytest.mark.parametrize("inner", ["bolt", "nut"])
def test_nested_block_is_rejected(database, variant, inner, raftcoord_cluster):
    async def work(shop):
        with pytest.raises(Misused, match="pass all names to one call"):
            async with shop.lock("bolt"), shop.lock(inner):
                pass
        async with shop.lock(inner) as db:
            await Program(db, variant).work("next")

    visit(raftcoord_cluster, database, sources.sessions, variant, work)
    assert effects(database) == ["next"]


@on("sqlite")
@pytest.mark.parametrize("name", ["orders", "bolt"])
def test_listener_may_open_a_block_after_the_commit(database, raftcoord_client, name):
    def reorder(_):
        with shop.lock(raftcoord_client, name):
            done.append("reorder")

    done = []
    shop = sql.Database(sessionmaker(database.engine()))
    with shop.lock(raftcoord_client, "bolt") as session:
        event.listen(session, "after_commit", reorder)
    assert done == ["reorder"]


def chain_effects(session, names):
    """Let each flush add the next of these effects."""

    @event.listens_for(session, "after_flush_postexec")
    def add_next(*_):
        if (name := next(names, None)) is not None:
            session.add(Effect(action=name))


@on("sqlite")
@pytest.mark.usefixtures("tables")
def test_changes_of_chained_flush_hooks_commit_under_the_lock(database, raftcoord_client):
    def record_release(grant):
        at_release.append(effects(database))
        return release(grant)

    at_release = []
    release = Grant.release
    shop = sql.Database(sessionmaker(database.engine()))
    with patch.object(Grant, "release", record_release):
        with shop.lock(raftcoord_client, "bolt") as session:
            chain_effects(session, iter("bcd"))
            session.add(Effect(action="a"))
    assert at_release[0] == ["a", "b", "c", "d"]


@on("sqlite")
@pytest.mark.usefixtures("tables")
def test_flush_hook_that_never_ends_rolls_the_block_back(database, raftcoord_client):
    shop = sql.Database(sessionmaker(database.engine()))
    with pytest.raises(FlushError), shop.lock(raftcoord_client, "bolt") as session:
        chain_effects(session, map(str, count()))
        session.add(Effect(action="a"))
    assert effects(database) == []


@on("postgres")
@pytest.mark.parametrize("inherits", [False, True])
def test_block_beside_another_is_not_nested(database, raftcoord_client, inherits):
    def sell():
        with shop.lock(raftcoord_client, "nut"):
            return True

    shop = sql.Database(database.connect)
    first, request = shop.lock(raftcoord_client, "bolt"), copy_context()
    request.run(first.__enter__)
    if inherits:
        with ThreadPoolExecutor() as pool:
            assert pool.submit(request.copy().run, sell).result()
    else:  # the same thread serves another request
        assert sell()
    first.__exit__(None, None, None)


@on("sqlite")
@pytest.mark.parametrize("attach", ["add", "merge"])
def test_object_of_an_earlier_block_is_read_again(database, raftcoord_client, attach):
    @registry().mapped
    class Part:
        __tablename__ = "parts"
        id = Column(Integer, primary_key=True)
        pieces = Column(Integer)

    Part.__table__.create(engine := database.engine())
    shop = sql.Database(sessionmaker(engine))
    with shop.lock(raftcoord_client, "bolt") as session:
        session.add(part := Part(id=1, pieces=100))
    with shop.lock(raftcoord_client, "bolt") as session:
        session.get(Part, 1).pieces -= 30
    with shop.lock(raftcoord_client, "bolt") as session:
        (getattr(session, attach)(part) or part).pieces -= 10
    assert database.do("select pieces from parts") == [(60,)]


@on("sqlite")
@pytest.mark.usefixtures("tables")
def test_session_runs_its_listeners_and_can_keep_its_objects(database, raftcoord_client):
    seen = []
    maker = sessionmaker(database.engine(), expire_on_commit=False)
    event.listen(maker, "after_commit", lambda _: seen.append(effects(database)))
    with sql.Database(maker).lock(raftcoord_client, "bolt") as session:
        session.add(effect := Effect(action="sold"))
    assert (seen, effect.action) == ([["sold"]], "sold")


@on("postgres")
@pytest.mark.usefixtures("tables")
def test_scoped_session_stays_usable(database, raftcoord_client):
    scoped = scoped_session(sessionmaker(database.engine()))
    shop = sql.Database(scoped)
    with closing(scoped()) as session:
        session.add(effect := Effect(action="before"))
        session.flush()
        with pytest.raises(Misused, match="commit"), shop.lock(raftcoord_client, "bolt"):
            pass
        session.commit()
        with pytest.raises(KeyError), shop.lock(raftcoord_client, "bolt"):
            raise KeyError
        assert not session.in_transaction()
        with shop.lock(raftcoord_client, "bolt"):
            session.add(Effect(action="inside"))
        effect.action = "after"
        session.commit()
    assert effects(database) == ["after", "inside"]


@on("postgres")
def test_scoped_session_rereads_its_objects(database, raftcoord_client):
    class Base(DeclarativeBase):
        pass

    class Part(Base):
        __tablename__ = "parts"
        id: Mapped[int] = mapped_column(primary_key=True)
        pieces: Mapped[int]

    database.do("create table parts as select 1 as id, 5 as pieces")
    scoped = scoped_session(sessionmaker(database.engine(), expire_on_commit=False))
    with closing(scoped()) as session:
        part = session.get(Part, 1)
        session.commit()
        database.do("update parts set pieces = 4")
        with sql.Database(scoped).lock(raftcoord_client, "bolt"):
            assert part.pieces == 4


@pytest.mark.parametrize("options", [{"mode": "shared"}, {"limit": 2}, {"reentrant": True}])
def test_unsuitable_option_is_rejected(raftcoord_client, options):
    with pytest.raises(Malformed, match="omit"):
        sql.Database("default").lock(raftcoord_client, "bolt", **options)


def test_block_is_no_decorator(raftcoord_client):
    assert not callable(sql.Database("default").lock(raftcoord_client, "bolt"))


@on("sqlite")
def test_wrong_client_is_rejected(database, raftcoord_cluster, raftcoord_client):
    async def main():
        async with AsyncClient(raftcoord_cluster.address) as client:
            with pytest.raises(Malformed, match="use a Client and `with`"):
                sql.Database("default").lock(client, "bolt")
            with pytest.raises(Malformed, match="use a Client and `with`"):
                await sql.Database(database.connect).lock(client, "bolt").__aenter__()

    asyncio.run(main())
    with pytest.raises(Malformed, match="must be a Client"):
        sql.Database("default").lock("bolt")
    with pytest.raises(Malformed, match="use an AsyncClient"):
        sql.Database(database.async_open).lock(raftcoord_client, "bolt").__enter__()
