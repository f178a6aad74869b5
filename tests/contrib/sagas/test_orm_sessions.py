"""A SQLAlchemy session's changes commit with the block, or never."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import psycopg
import pytest
from msgspec.structs import replace
from sqlalchemy import Engine, NullPool, create_engine, event
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    mapped_column,
    scoped_session,
    sessionmaker,
)

from raftcoord.client import Client, Message, Misused
from raftcoord.contrib import postgres
from raftcoord.errors import TransactionDecided
from tests.contrib.servers import Server

DO = Message("test", 1, "bank", ask="in_order", uid="1-a")
MAIL = {"mail": "https://mail.example/"}
BEFORE, AFTER = [(1, 100), (2, 100)], [(1, 70), (3, 30)]


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]


@pytest.fixture
def engine(preparing: Server) -> Iterator[Engine]:
    preparing.do(
        f"drop schema if exists raftcoord cascade; {postgres.SETUP} drop table if exists accounts;"
        " create table accounts (id int primary key, balance int);"
        " insert into accounts values (1, 100), (2, 100)"
    )
    made = create_engine("postgresql+psycopg://", creator=preparing.connect)
    yield made
    made.dispose()


def accounts(server: Server) -> list[tuple[int, int]]:
    return server.do("select * from accounts order by id")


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
def test_only_a_step_with_work_changes_rows(preparing: Server, engine: Engine, kind: str) -> None:
    def request(message: Message, end: Callable[[postgres.Step], object] = id) -> None:
        with opened(engine, kind) as (session, argument), suppress(KeyError):
            with postgres.step(argument, message) as step:
                postgres.send(argument, MAIL)
                change(session)
                end(step)

    def fail(step: postgres.Step) -> None:
        raise KeyError

    request(replace(DO, uid="refused"), postgres.Step.refuse)
    request(replace(DO, uid="never done", decision="abort"))
    request(DO, fail)
    assert accounts(preparing) == BEFORE
    for _ in range(2):
        request(DO)
    assert accounts(preparing) == AFTER
    assert preparing.do("select count(*) from raftcoord.outbox") == [(1,)]


def test_unflushed_changes_commit_with_the_barrier_row(preparing: Server, engine: Engine) -> None:
    seen = []
    with Session(engine) as session:
        event.listen(session, "after_commit", lambda _: seen.append(accounts(preparing)))
        with postgres.step(session.connection(), DO):
            change(session)
        assert (accounts(preparing), seen) == (AFTER, [])
        session.commit()
    assert seen == [AFTER]


def test_a_session_is_usable_after_a_refusal(preparing: Server, engine: Engine) -> None:
    calls = []
    with Session(engine) as session, session.begin():
        event.listen(session, "after_commit", lambda _: calls.append("earlier"))
        session.add(Account(id=4, balance=0))
        with postgres.step(session.connection(), DO) as step:
            account = session.get_one(Account, 1)
            change(session)
            session.flush()
            event.listen(session, "after_commit", lambda _: calls.append("refused"), once=True)
            with suppress(Exception):
                step.refuse("no")
            account.balance, step.result = 0, "yes"
        account.balance += 1
    assert (accounts(preparing), calls) == ([(1, 101), (2, 100)], ["earlier"])
    assert (step.response.status, step.response.body) == (409, b'"no"')


def test_a_failed_flush_can_be_refused_but_not_ignored(preparing: Server, engine: Engine) -> None:
    def request(on_conflict: Callable[[postgres.Step], object]) -> int:
        with opened(engine, "connection") as (session, connection):
            with postgres.step(connection, DO) as step:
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
    assert (request(postgres.Step.refuse), accounts(preparing)) == (409, BEFORE)


def test_a_refusal_leaves_other_sessions_alone(preparing: Server, engine: Engine) -> None:
    with Session(engine) as other, other.begin():
        change(other)
        with Session(engine) as session, postgres.step(session, DO) as step:
            step.refuse()
    assert accounts(preparing) == AFTER


@pytest.mark.parametrize("kind", ["session", "connection", "driver"])
def test_asynchronous_sessions(preparing: Server, engine: Engine, kind: str) -> None:
    async def request(message: Message) -> int:
        engine = create_async_engine(
            "postgresql+psycopg://",
            async_creator=lambda: psycopg.AsyncConnection.connect(preparing.dsn),
            poolclass=NullPool,
        )
        async with AsyncSession(engine) as session, session.begin():
            connection = await session.connection()
            driver = (await connection.get_raw_connection()).driver_connection
            argument = {"session": session, "connection": connection, "driver": driver}[kind]
            async with postgres.async_step(argument, message) as step:
                await postgres.async_send(argument, MAIL)
                await session.run_sync(change)
                if message is not DO:
                    step.refuse()
        return step.response.status

    assert (asyncio.run(request(replace(DO, uid="2"))), accounts(preparing)) == (409, BEFORE)
    assert [asyncio.run(request(DO)) for _ in range(2)] == [200, 200]
    assert accounts(preparing) == AFTER
    assert preparing.do("select count(*) from raftcoord.outbox") == [(1,)]


@pytest.mark.parametrize("kind", ["session", "connection"])
def test_two_phase_commit_includes_unflushed_changes(
    preparing: Server, engine: Engine, raftcoord_client: Client, kind: str
) -> None:
    client = raftcoord_client
    with opened(engine, kind) as (session, bank), pytest.raises(KeyError):
        with postgres.transaction(client, {"bank": bank}):
            change(session)
            raise KeyError
    begun = client.tcc({"bank": None})
    with opened(engine, kind) as (session, bank), pytest.raises(TransactionDecided):
        with postgres.branch(client, begun.id, "bank", bank):
            change(session)
            begun.rollback()
    assert accounts(preparing) == BEFORE
    with opened(engine, kind) as (session, bank):
        with postgres.transaction(client, {"bank": bank}):
            change(session)
        assert accounts(preparing) == AFTER
