"""Accounts in two databases, and prepared parts whose client has died or is frozen."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import cached_property
from typing import Any

import pytest

from raftcoord.client import Client
from raftcoord.contrib import sql
from raftcoord.contrib.sql.identity import gid_of, prefix_of
from raftcoord.contrib.sql.operations.parts import meta_of
from raftcoord.errors import OutcomeUnknown
from tests.cluster.harness import wait_for
from tests.contrib.harness.parts import (
    Branch,
    locate,
    make_ready,
)
from tests.contrib.sql.databases import Database, execute, on

each_preparing = on("postgres", "mysql", "mariadb")
each_xa = on("mysql", "mariadb")
WITHDRAWAL = "update accounts set amount = amount - 30"


def open_account(database: Database) -> Database:
    """Give a database one account, with an amount of 100."""
    database.do(
        "create table accounts (id int primary key, amount int check (amount >= 0))",
        "insert into accounts values (1, 100)",
    )
    return database


def amount_in(database: Database) -> int:
    """Return the committed amount of the account. Fail if a transaction has locked it."""
    return database.do("select amount from accounts where id = 1 for update nowait")[0][0]


def await_disconnect(database: Database, session: int) -> None:
    """Wait until a MySQL server has ended a session."""
    query = f"select 1 from information_schema.processlist where id = {session}"
    wait_for(lambda: not database.server.do(query), "the end of the session")


class PreparedPart:
    """A prepared part whose client does nothing more, like a frozen one.

    Args:
        wait: seconds for which the client would wait for the decision.
    """

    def __init__(
        self, database: Database, gid: str, statement: str = "select 1", *, wait: float = 600
    ) -> None:
        self.gid = gid
        self.connection = database.connect()
        self._database = database
        make_ready(self.connection)
        self.branch = Branch(self.connection, gid, wait=wait)
        database._close_later(self.branch.abandon)
        self.branch.begin(time.monotonic() + 600)
        execute(self.connection, statement)
        self.branch.prepare()

    def abandon(self) -> str:
        """Disconnect like a client that dies, and return the part's name."""
        self.connection.close()
        if self._database.kind != "postgres":
            await_disconnect(self._database, self.connection.thread_id())
        return self.gid


class Bank:
    """An account in the database under test, "east", and one in PostgreSQL, "west".

    The second database and the connections are created at their first use.
    """

    def __init__(self, database: Database, new: Callable[..., Database], client: Client) -> None:
        self.database = open_account(database)
        self.client = client
        self._new = new

    @cached_property
    def other(self) -> Database:
        return open_account(self._new("postgres"))

    @cached_property
    def east(self) -> Any:
        return self.database.connect()

    @cached_property
    def west(self) -> Any:
        return self.other.connect()

    @property
    def both(self) -> dict[str, Any]:
        return {"east": self.east, "west": self.west}

    def move(self, amount: int) -> None:
        execute(self.west, f"update accounts set amount = amount + {amount}")
        execute(self.east, f"update accounts set amount = amount - {amount}")

    def amounts(self) -> list[int]:
        """Return both amounts. Fail if a part is left."""
        assert self.other.server.prepared() == []
        return [self.amount(), amount_in(self.other)]

    def amount(self) -> int:
        """Return the amount in the east. Fail if a part is left."""
        assert self.database.server.prepared() == []
        return amount_in(self.database)

    def gid(self, number: int, participant: str = "east") -> str:
        return gid_of(prefix_of(self.client), number, participant)

    def decided(self, statement: str = WITHDRAWAL, **options: Any) -> tuple[int, PreparedPart]:
        """Return the id of a committed transaction, and its only part, which is still prepared."""
        meta = meta_of([locate(self.east)])
        with self.client.transaction(["east"], decide="auto", meta=meta) as begun:
            part = PreparedPart(self.database, self.gid(begun.id), statement, **options)
            begun.vote("east")
        return begun.id, part

    def recover(self, database: Database | None = None) -> list[str]:
        """Return the outcomes of one recovery, by default in the east."""
        connection = (database or self.database).connect()
        try:
            return [part.outcome for part in sql.recover(self.client, connection)]
        finally:
            connection.close()

    def recover_released(self) -> list[str]:
        """Return the first outcomes after the server has noticed a client's disconnect."""
        outcomes = ["busy"]

        def is_released() -> bool:
            outcomes[:] = self.recover()
            return "busy" not in outcomes

        wait_for(is_released, "the part's session to end")
        return outcomes

    def state(self, number: int) -> str:
        """Return a transaction's state, which is "finished" once its parts are acknowledged."""
        return self.client.transaction_state(number)["state"]

    def leave_undecided(self, connection: Any) -> Any:
        """Leave a withdrawal to recovery. Return its TCC transaction, which awaits "other"."""
        begun = self.client.tcc({"east": None, "other": None})
        with pytest.raises(OutcomeUnknown, match="is not decided after"):
            with sql.branch(self.client, begun.id, "east", connection, wait=0):
                execute(connection, WITHDRAWAL)
        return begun
