"""The queries of recovery, which needs a blocking connection of psycopg 3."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import LiteralString

from raftcoord.contrib.postgres.drivers.psycopg3 import Connection, NotReplicated, Psycopg
from raftcoord.contrib.sql.blocking import complete, entered
from raftcoord.contrib.sql.operations.driver import Rows

__all__ = ["NotReplicated", "alone", "has_table", "run_alone"]


def alone(connection: Connection) -> AbstractContextManager[None]:
    """Run the block in a transaction of its own, with the settings for the library's queries."""
    return entered(Psycopg(connection).alone())


def run_alone(connection: Connection, query: LiteralString, *values: object) -> Rows:
    """Return the rows of a statement that is executed in a transaction of its own."""
    return complete(Psycopg(connection).run_alone(query, *values))


def has_table(connection: Connection, table: str) -> bool:
    """Return whether one of the library's tables exists, and the role may delete its rows."""
    query = "select has_table_privilege(to_regclass(%s), 'delete')"
    return run_alone(connection, query, f"raftcoord.{table}") == [(True,)]
