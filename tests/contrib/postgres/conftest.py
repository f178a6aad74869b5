"""Databases that have none of the library's tables yet. Only `preparing` allows two phases."""

from collections.abc import Iterator

import psycopg
import pytest

from tests.contrib.harness.servers import Server


@pytest.fixture(scope="package")
def running() -> Iterator[Server]:
    made = Server(max_prepared=0)
    made.do("create table effects (id serial, number int, participant text, action text)")
    made.do("create role app login; grant all on effects, effects_id_seq to app")
    yield made
    made.close()


@pytest.fixture(scope="module")
def preparing() -> Iterator[Server]:
    """Provide a server that ends with the module's databases and roles.

    A worker that steals tests can return to a module, and then runs its fixtures again.
    """
    made = Server()
    yield made
    made.close()


@pytest.fixture
def server(running: Server) -> Server:
    running.do("drop schema if exists raftcoord cascade; truncate effects")
    return running


@pytest.fixture
def db(server: Server) -> Iterator[psycopg.Connection]:
    with server.connect() as connection:
        yield connection
