"""Transactions on databases and connections with non-default settings."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import psycopg
import pytest
from psycopg.adapt import Loader
from sqlalchemy.orm import Session

from raftcoord.client import Client, Misused
from raftcoord.contrib.postgres.drivers.psycopg3 import NotReplicated
from raftcoord.contrib.sql import branch, recover, transaction
from raftcoord.contrib.sql.identity import gid_of, prefix_of
from raftcoord.errors import Malformed
from tests.contrib.harness.helpers import absent_standby
from tests.contrib.harness.parts import (
    Branch,
    make_ready,
)
from tests.contrib.harness.servers import Bouncer, Server

Connection = psycopg.Connection


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    """Provide a server with the unprivileged user `app`, a member of the role `worker`."""
    made = Server()
    made.do("create table notes (text text unique deferrable initially deferred)")
    made.do("create role app login")
    made.do("create role worker")
    made.do("grant worker to app")
    made.do("grant all on notes to app, worker")
    made.do(
        "create function act_as_worker() returns void language plpgsql as"
        " $$ begin set local role worker; end $$"
    )
    with made.connect() as connection:
        make_ready(connection)
    yield made
    made.close()


@pytest.fixture
def app(server: Server) -> Iterator[Connection]:
    """Empty the table of notes, and provide a connection as `app`."""
    server.do("truncate notes")
    with psycopg.connect(server.dsn, user="app") as connection:
        yield connection
    server.roll_back_prepared()


def notes(server: Server) -> list[str]:
    return [text for (text,) in server.do("select text from notes order by text")]


def left_prepared(client: Client, connection: Connection) -> Branch:
    """Let a client die after the decision to commit: its part stays prepared."""
    make_ready(connection)
    with client.transaction(["notes"]) as begun:
        part = Branch(connection, gid_of(prefix_of(client), begun.id, "notes"))
        part.begin()
        connection.execute("insert into notes values ('recovered')", prepare=False)
        part.prepare()
        begun.vote("notes")
    return part


@pytest.mark.parametrize(
    "statement",
    [
        "set local role worker",
        "set role worker",
        "select set_config('role', 'worker', true)",
        "select act_as_worker()",
        "set local session authorization worker",
    ],
)
def test_a_part_ends_whatever_role_its_block_took(
    server: Server, raftcoord_client: Client, app: Connection, statement: str
) -> None:
    if "authorization" in statement:  # requires a superuser login
        app = server.connect()
        app.execute("set session authorization app")
        app.commit()
    with transaction(raftcoord_client, {"notes": app}) as done:
        app.execute(statement)
        app.execute("insert into notes values (current_user)")
    assert (done.left, notes(server), server.prepared()) == ([], ["worker"], [])
    assert app.execute("select session_user, current_user").fetchone() == ("app", "app")
    app.commit()
    with server.connect() as other, pytest.raises(psycopg.errors.UniqueViolation):
        with transaction(raftcoord_client, {"notes": app, "more notes": other}):
            app.execute(statement)
            app.execute("insert into notes values ('first')")
            other.execute("insert into notes values ('second'), ('second')")
    assert (notes(server), server.prepared()) == (["worker"], [])
    app.close()


def test_recovery_needs_the_role_that_prepared(
    server: Server, raftcoord_client: Client, app: Connection
) -> None:
    dsn = f"{server.dsn} options='-c role=worker'"
    with psycopg.connect(dsn, user="app") as worker:
        left_prepared(raftcoord_client, worker)
        assert [found.outcome for found in recover(raftcoord_client, app)] == ["forbidden"]
        assert [found.outcome for found in recover(raftcoord_client, worker)] == ["committed"]


def test_sql_ascii_databases_take_part_and_are_recovered(
    server: Server, raftcoord_client: Client
) -> None:
    """In such databases, psycopg returns text as bytes."""
    with server.connect(autocommit=True) as admin:
        admin.execute("create database ascii encoding 'SQL_ASCII' template template0 locale 'C'")
    with psycopg.connect(server.dsn, dbname="ascii") as connection:
        connection.execute("create table notes (text text)")
        connection.commit()
        with transaction(raftcoord_client, {"Bücher": connection}):
            connection.execute("insert into notes values ('both')")
        part = left_prepared(raftcoord_client, connection)
        assert [found.outcome for found in recover(raftcoord_client, connection)] == ["committed"]
        part.finish("commit")  # is not reported as damaged
        assert connection.execute("select count(*) from notes").fetchone() == (2,)


def test_autocommit_connections_take_part(
    server: Server, raftcoord_client: Client, app: Connection
) -> None:
    app.autocommit = True
    with transaction(raftcoord_client, {"notes": app}):
        app.execute("insert into notes values ('both')")
        assert notes(server) == []
    assert (notes(server), app.autocommit) == (["both"], True)
    with pytest.raises(ZeroDivisionError), transaction(raftcoord_client, {"notes": app}):
        app.execute("insert into notes values ('none')")
        raise ZeroDivisionError
    assert (notes(server), app.autocommit) == (["both"], True)
    left_prepared(raftcoord_client, app)
    assert [found.outcome for found in recover(raftcoord_client, app)] == ["committed"]


def test_own_queries_do_not_depend_on_the_users_settings(
    server: Server, raftcoord_client: Client, app: Connection
) -> None:
    class Shout(Loader):
        def load(self, data: bytes | bytearray | memoryview) -> str:
            return str(bytes(data), "utf-8").upper()

    app.adapters.register_loader("text", Shout)
    app.execute("set search_path = ''")
    app.commit()
    with transaction(raftcoord_client, {"notes": app}):
        app.execute("insert into public.notes values ('both')")
        app.execute("set local search_path = public")
    app.execute("set search_path = public")
    app.commit()
    left_prepared(raftcoord_client, app)
    assert [found.outcome for found in recover(raftcoord_client, app)] == ["committed"]
    assert notes(server) == ["both", "recovered"]


@pytest.mark.parametrize(
    "statement", ["create temporary table mine (id int)", "notify changes", "listen changes"]
)
def test_statements_that_cannot_be_prepared_are_explained(
    server: Server, raftcoord_client: Client, app: Connection, statement: str
) -> None:
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="move these before or after it"):
        with transaction(raftcoord_client, {"notes": app}):
            app.execute("insert into notes values ('none')")
            app.execute(statement)
    assert (notes(server), server.prepared()) == ([], [])


def test_read_only_databases_are_explained(raftcoord_client: Client, app: Connection) -> None:
    app.execute("set default_transaction_read_only = on")
    app.commit()
    with pytest.raises(Misused, match=r"read-only.* primary"):
        with transaction(raftcoord_client, {"notes": app}):
            pass
    app.execute("select 1")  # the connection is usable
    app.rollback()


def test_participants_of_one_database_may_have_names_with_a_common_beginning(
    server: Server, raftcoord_client: Client, app: Connection
) -> None:
    with raftcoord_client.transaction(["notes", "notes-2"], decide="auto") as begun:
        part = Branch(app, gid_of(prefix_of(raftcoord_client), begun.id, "notes-2"))
        part.begin()
        app.execute("insert into notes values ('second')")
        part.prepare()
        begun.vote("notes-2")
        with server.connect() as other, branch(raftcoord_client, begun.id, "notes", other):
            other.execute("insert into notes values ('first')")
        part.finish("commit")
        begun.acknowledge("notes-2")
    assert notes(server) == ["first", "second"]


def test_a_session_of_sqlalchemy_is_explained(raftcoord_client: Client) -> None:
    with Session() as session, pytest.raises(Malformed, match=r"result of its method connection"):
        with transaction(raftcoord_client, {"notes": session}):
            pass


def test_asynchronous_connections_are_explained(server: Server, raftcoord_client: Client) -> None:
    async def use() -> None:
        async with await psycopg.AsyncConnection.connect(server.dsn) as connection:
            with pytest.raises(Malformed, match="use async_transaction"):
                with transaction(raftcoord_client, {"notes": connection}):
                    pass

    asyncio.run(use())


@pytest.mark.parametrize("messages", ["notice", "error"])
def test_an_unreplicated_prepare_aborts(
    server: Server, raftcoord_client: Client, app: Connection, messages: str
) -> None:
    with absent_standby(server), pytest.raises(NotReplicated, match="canceling wait"):
        with transaction(raftcoord_client, {"notes": app}):
            app.execute(f"set local client_min_messages = {messages}")
            app.execute("insert into notes values ('none')")
    assert (notes(server), server.prepared()) == ([], [])


@pytest.mark.parametrize("messages", ["notice", "error"])
def test_a_commit_that_no_standby_has_is_not_acknowledged(
    server: Server, raftcoord_client: Client, app: Connection, messages: str
) -> None:
    def is_acknowledged() -> bool:
        number = int(part.gid.split(":")[2])
        return raftcoord_client.transaction_state(number)["state"] == "finished"

    app.execute(f"set client_min_messages = {messages}")
    app.commit()
    part = left_prepared(raftcoord_client, app)
    with absent_standby(server):
        for _ in range(2):  # the second time, the part is committed and its marker visible
            with pytest.raises(NotReplicated):
                recover(raftcoord_client, app)
            assert (notes(server), is_acknowledged()) == (["recovered"], False)
        with pytest.raises(NotReplicated):  # the client finds that recovery was faster
            part.finish("commit")
    assert recover(raftcoord_client, app) == []
    assert is_acknowledged()
    assert app.execute("show client_min_messages").fetchall() == [(messages,)]


def test_behind_pgbouncer_in_transaction_mode(server: Server, raftcoord_client: Client) -> None:
    """Each transaction may get another server connection, which lacks prepared statements."""
    server.do("truncate notes")
    bouncer = Bouncer(server)
    try:
        with (
            psycopg.connect(bouncer.dsn("app")) as app,
            psycopg.connect(bouncer.dsn("app")) as other,
        ):
            assert app.prepare_threshold == 5
            for number in range(12):
                if number % 2:
                    other.execute("select 1", prepare=False)  # takes the connection used last
                with transaction(raftcoord_client, {"notes": app}) as done:
                    app.execute("set local role worker", prepare=False)
                    app.execute(f"insert into notes values ('{number:02}')", prepare=False)
                assert done.left == []
                left_prepared(raftcoord_client, app)
                found = recover(raftcoord_client, app)
                assert [part.outcome for part in found] == ["committed"]
                server.do("delete from notes where text = 'recovered'")
                other.rollback()
        assert (len(notes(server)), server.prepared()) == (12, [])
    finally:
        bouncer.close()
