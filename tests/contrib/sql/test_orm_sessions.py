"""A SQLAlchemy session's changes commit with the block, or never."""

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pytest
from msgspec.structs import replace
from sqlalchemy import Engine, ForeignKey, event
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    mapped_column,
    relationship,
    scoped_session,
    sessionmaker,
)

from raftcoord.client import Client, Message, Misused
from raftcoord.contrib import sql
from raftcoord.errors import TransactionDecided
from tests.contrib.sql.databases import Database, execute, on
from tests.contrib.sql.programs import MAIL, SERVERS, apply, count_rows, effects, insert

DO = Message("test", 1, "bank", ask="in_order", uid="1-a")
BEFORE, AFTER = [(1, 100), (2, 100)], [(1, 70), (3, 30)]


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]


@pytest.fixture
def engine(database: Database) -> Engine:
    database.do(
        "create table accounts (id int primary key, balance int)",
        "insert into accounts values (1, 100), (2, 100)",
    )
    sql.setup(database.connect())
    return database.engine()


def accounts(database: Database) -> list[tuple[int, int]]:
    return database.do("select * from accounts order by id")


def change(session: Any) -> None:
    """Update, delete and insert a row, without a flush."""
    first, second = session.get(Account, 1), session.get(Account, 2)
    first.balance -= 30
    if second is not None:
        session.delete(second)
        session.add(Account(id=3, balance=30))


@contextmanager
def opened(engine: Engine, kind: str) -> Iterator[tuple[Any, Any]]:
    """Yield a session and the argument for the library, and commit the session afterwards."""
    if kind == "bound":
        with engine.connect() as connection, Session(connection) as session:
            yield session, connection
            session.commit()
    elif kind == "scoped":
        scoped = scoped_session(sessionmaker(engine))
        yield scoped, scoped
        scoped.commit()
    else:
        with Session(engine) as session, session.begin():
            connection = session.connection()
            driver = connection.connection.driver_connection
            yield session, {"session": session, "connection": connection, "driver": driver}[kind]


@pytest.mark.parametrize("kind", ["session", "scoped", "connection", "driver", "bound"])
def test_only_a_step_with_work_changes_rows(database: Database, engine: Engine, kind: str) -> None:
    def request(message: Message, end: Callable[[sql.Step], object] = id) -> None:
        with opened(engine, kind) as (session, argument), suppress(KeyError):
            with sql.step(argument, message) as step:
                sql.send(argument, MAIL)
                change(session)
                end(step)

    def fail(step: sql.Step) -> None:
        raise KeyError

    request(replace(DO, uid="refused"), sql.Step.refuse)
    request(replace(DO, uid="never done", decision="abort"))
    request(DO, fail)
    assert accounts(database) == BEFORE
    for _ in range(2):
        request(DO)
    assert accounts(database) == AFTER
    assert count_rows(database, "outbox") == 1


def test_unflushed_changes_commit_with_the_barrier_row(database: Database, engine: Engine) -> None:
    seen = []
    with Session(engine) as session:
        event.listen(session, "after_commit", lambda _: seen.append(accounts(database)))
        with sql.step(session.connection(), DO):
            change(session)
        assert (accounts(database), seen) == (AFTER, [])
        session.commit()
    assert seen == [AFTER]


def test_a_session_is_usable_after_a_refusal(database: Database, engine: Engine) -> None:
    calls = []
    with Session(engine) as session, session.begin():
        event.listen(session, "after_commit", lambda _: calls.append("earlier"))
        session.add(Account(id=4, balance=0))
        with sql.step(session.connection(), DO) as step:
            account = session.get_one(Account, 1)
            change(session)
            session.flush()
            event.listen(session, "after_commit", lambda _: calls.append("refused"), once=True)
            with suppress(Exception):
                step.refuse("no")
            account.balance, step.result = 0, "yes"
        account.balance += 1
    assert (accounts(database), calls) == ([(1, 101), (2, 100)], ["earlier"])
    assert (step.response.status, step.response.body) == (409, b'"no"')


def test_a_failed_flush_can_be_refused_but_not_ignored(database: Database, engine: Engine) -> None:
    def request(on_conflict: Callable[[sql.Step], object]) -> int:
        with opened(engine, "connection") as (session, connection):
            with sql.step(connection, DO) as step:
                change(session)
                session.flush()
                session.add(Account(id=1, balance=0))
                try:
                    session.flush()
                except IntegrityError:
                    on_conflict(step)
        return step.response.status

    with pytest.raises(Misused, match="session was rolled back"):
        request(id)
    assert (request(sql.Step.refuse), accounts(database)) == (409, BEFORE)


@on(*SERVERS)
def test_a_refusal_leaves_other_sessions_alone(database: Database, engine: Engine) -> None:
    with Session(engine) as other, other.begin():
        change(other)
        with Session(engine) as session, sql.step(session, DO) as step:
            step.refuse()
    assert accounts(database) == AFTER


@pytest.mark.parametrize("kind", ["session", "connection", "driver"])
def test_asynchronous_sessions(database: Database, engine: Engine, kind: str) -> None:
    async def request(message: Message) -> int:
        variant = "psycopg_async session" if database.kind == "postgres" else "async session"
        async with database.async_open(variant) as session, session.begin():
            connection = await session.connection()
            driver = (await connection.get_raw_connection()).driver_connection
            argument = {"session": session, "connection": connection, "driver": driver}[kind]
            async with sql.async_step(argument, message) as step:
                await sql.async_send(argument, MAIL)
                await session.run_sync(change)
                if message is not DO:
                    step.refuse()
        return step.response.status

    assert (asyncio.run(request(replace(DO, uid="2"))), accounts(database)) == (409, BEFORE)
    assert [asyncio.run(request(DO)) for _ in range(2)] == [200, 200]
    assert accounts(database) == AFTER
    assert count_rows(database, "outbox") == 1


@on(*SERVERS)
@pytest.mark.parametrize("kind", ["session", "connection"])
def test_two_phase_commit_includes_unflushed_changes(
    database: Database, engine: Engine, raftcoord_client: Client, kind: str
) -> None:
    client = raftcoord_client
    with opened(engine, kind) as (session, bank), pytest.raises(KeyError):
        with sql.transaction(client, {"bank": bank}):
            change(session)
            raise KeyError
    begun = client.tcc({"bank": None})
    with opened(engine, kind) as (session, bank), pytest.raises(TransactionDecided):
        with sql.branch(client, begun.id, "bank", bank):
            change(session)
            begun.rollback()
    assert accounts(database) == BEFORE
    with opened(engine, kind) as (session, bank):
        with sql.transaction(client, {"bank": bank}):
            change(session)
        assert accounts(database) == AFTER


@on("sqlite")
def test_django_on_sqlite_keeps_its_mode_around_a_step(database: Database) -> None:
    database.do("create table effects (action text unique on conflict rollback)")
    db = database.connect("django")
    sql.setup(db)
    with pytest.raises(Misused, match="was ended inside the block"), sql.step(db, DO):
        for _ in range(3):  # SQLite rolls back at the second, and Python has cached the third
            with suppress(Exception):
                execute(db, insert("repeated"))
    with sql.step(db, DO):
        db.on_commit(lambda: execute(db, insert("hook")))
    execute(db, insert("later"))
    assert effects(database) == ["hook", "later"]


@on(*SERVERS)
def test_a_second_transaction_on_a_session_loses_no_update(
    database: Database, engine: Engine, raftcoord_client: Client
) -> None:
    with Session(engine) as session:
        with sql.transaction(raftcoord_client, {"bank": session}):
            first, second = session.get_one(Account, 1), session.get_one(Account, 2)
            first.balance -= 1
        database.do("update accounts set balance = balance + 50 where id = 1")
        second.balance = 7
        first.id = 1  # it counts as changed, but its balance is stale
        with sql.transaction(raftcoord_client, {"bank": session}):
            session.get_one(Account, 1).balance -= 1
    assert (accounts(database), first.balance) == ([(1, 148), (2, 7)], 148)


@on("postgres")
def test_a_child_that_is_moved_between_two_transactions_is_no_orphan(
    database: Database, raftcoord_client: Client
) -> None:
    class Family(DeclarativeBase):
        pass

    class Entry(Family):
        __tablename__ = "entries"
        id: Mapped[int] = mapped_column(primary_key=True)
        ledger: Mapped[int] = mapped_column(ForeignKey("ledgers.id"))

    class Ledger(Family):
        __tablename__ = "ledgers"
        id: Mapped[int] = mapped_column(primary_key=True)
        entries: Mapped[list[Entry]] = relationship(cascade="all, delete-orphan")

    Family.metadata.create_all(engine := database.engine())
    with Session(engine, autoflush=False) as session:
        with sql.transaction(raftcoord_client, {"bank": session}):
            ledgers = [Ledger(entries=[Entry()]), Ledger(entries=[])]
            session.add_all(ledgers)
        for _ in range(6):  # in both directions, because the order of the flush matters
            target = ledgers[1].entries
            target.append(ledgers[0].entries.pop())
            with sql.transaction(raftcoord_client, {"bank": session}):
                pass
            assert database.do("select ledger from entries") == [(ledgers[1].id,)]
            ledgers.reverse()


@on("sqlite")
@pytest.mark.usefixtures("tables")
@pytest.mark.parametrize(("variant", "limit"), [("session", 8), ("", 6)])
def test_a_step_spends_few_calls_on_each_session_that_waits_for_the_pool(
    database: Database, engine: Engine, variant: str, limit: int
) -> None:
    def count_calls(uid: str) -> int:
        events = []
        before = sys.getprofile()
        sys.setprofile(lambda frame, kind, argument: events.append(kind))
        try:
            apply(db, replace(DO, uid=uid))
        finally:
            sys.setprofile(before)
        return events.count("call")

    db = database.connect(variant)
    apply(db)
    alone = count_calls("alone")
    waiting = [Session(engine) for _ in range(1000)]
    for session in waiting:
        session.begin()
    assert round((count_calls("beside") - alone) / len(waiting)) <= limit
