"""A blocking psycopg 3 connection: PostgreSQL's only one for recovery."""

from raftcoord.contrib.postgres.drivers.psycopg3 import Psycopg
from raftcoord.contrib.postgres.records import PostgresRecords
from raftcoord.contrib.sql.operations.records import Records


class RecoveringPsycopg(Psycopg):
    """A `psycopg.Connection` with all operations."""

    def records(self) -> Records:
        return PostgresRecords(self)
