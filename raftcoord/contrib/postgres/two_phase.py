"""A blocking psycopg 3 connection: PostgreSQL's only one for two-phase commit and recovery."""

from raftcoord.contrib.postgres.drivers.psycopg3 import Psycopg
from raftcoord.contrib.postgres.parts import PostgresParts
from raftcoord.contrib.postgres.records import PostgresRecords
from raftcoord.contrib.sql.operations.parts import Parts
from raftcoord.contrib.sql.operations.records import Records


class TwoPhasePsycopg(Psycopg):
    """A `psycopg.Connection` with all operations."""

    def parts(self) -> Parts:
        return PostgresParts(self.connection)

    def records(self) -> Records:
        return PostgresRecords(self.connection)
