"""Empty databases of each kind, on one server per kind and process.

A test with the fixture `database` runs on all four kinds. `databases.on` and `databases.through`
select some.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import cache
from typing import Any

import pytest

from raftcoord.client import Client
from raftcoord.contrib import sql
from tests.contrib.harness import mysql_server, servers
from tests.contrib.sql.banks import Bank
from tests.contrib.sql.databases import KINDS, Database, MySql, Postgres, Sqlite
from tests.contrib.sql.programs import MYSQL, Rivals


@pytest.fixture(scope="session")
def server_of() -> Iterator[Callable[[str], Any]]:
    """Provide a function that returns the shared server of a kind. Restore what you change."""
    with ExitStack() as started:

        @cache
        def server(kind: str) -> Any:
            if kind == "postgres":
                return started.enter_context(closing(servers.Server(in_memory=True)))
            return started.enter_context(closing(mysql_server.Server(kind)))

        yield server


@pytest.fixture
def new_database(server_of: Callable[[str], Any]) -> Iterator[Callable[..., Any]]:
    """Provide a function that creates a database of a kind, by default on the shared server."""
    with ExitStack() as created:

        def create(kind: str, server: Any = None) -> Database:
            if kind == "sqlite":
                return created.enter_context(closing(Sqlite()))
            made = (Postgres if kind == "postgres" else MySql)(server or server_of(kind))
            return created.enter_context(closing(made))

        yield create


@pytest.fixture(params=KINDS)
def database(request: pytest.FixtureRequest, new_database: Callable[..., Any]) -> Database:
    """Provide an empty database, without the library's tables."""
    return new_database(request.param)


@pytest.fixture
def bank(database: Database, new_database: Callable[..., Any], raftcoord_client: Client) -> Bank:
    """Provide an account in `database`, one in PostgreSQL, and a new cluster."""
    return Bank(database, new_database, raftcoord_client)


@pytest.fixture
def tables(database: Database) -> None:
    """Create the table `effects`, and the library's tables where a fence cannot create them."""
    database.do("create table effects (action varchar(100))")
    if database.kind in MYSQL:
        with closing(database.connect()) as connection:
            sql.setup(connection)


@pytest.fixture
def rivals(database: Database) -> Iterator[Rivals]:
    """Provide threads that wait for the test's locks."""
    with closing(Rivals(database)) as made:
        yield made
