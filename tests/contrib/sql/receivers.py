"""A receiver of the outbox's messages, and recovery that skips its pauses."""

import threading
from collections.abc import Iterator
from typing import Any

import pytest

from raftcoord.client import Client, Message
from raftcoord.contrib import sql
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for
from tests.contrib.postgres.participants import serving
from tests.contrib.sql.databases import Database, execute


class Outbox:
    """A database's outbox, and a web service that records `meta["n"]` of each request.

    Attributes:
        db: a connection for senders and recovery.
        table: the table of sagas and ordered messages.
        failing: the values of `meta["n"]` to which the service responds with 503.
    """

    def __init__(self, database: Database, client: Client) -> None:
        self.database, self.client = database, client
        self.db = database.connect()
        self.is_postgres = database.kind == "postgres"
        self.table = database.table("queue" if self.is_postgres else "outbox")
        self.key, self.transaction = (
            ("key", "transaction") if self.is_postgres else ("id", "transaction_id")
        )
        self.urls: dict[str, str] = {}
        self.seen: list[Any] = []
        self.failing: set[Any] = set()
        self._of_thread = threading.local()
        sql.setup(self.db)

    def handle(self, message: Message) -> sql.StepResponse:
        if message.meta["n"] in self.failing:
            return sql.StepResponse(503, b"null")
        self.seen.append(message.meta["n"])
        return sql.StepResponse(200, b"null")

    def send(self, db: Any, number: Any, order: str | None = "a") -> str:
        """Add a message without committing it."""
        return sql.send(db, self.urls, meta={"n": number}, order=order)

    def add(self, *numbers: Any, order: str | None = "a") -> list[str]:
        keys = [self.send(self.db, number, order) for number in numbers]
        self.db.commit()
        return keys

    def add_saga(self, number: Any, **options: Any) -> str:
        key = sql.saga(self.db, self.urls, meta={"n": number}, **options)
        self.db.commit()
        return key

    def rows(self, columns: str = "1") -> list[tuple[Any, ...]]:
        return self._do(f"select {columns} from {self.table}")

    def update(self, change: str) -> None:
        self._do(f"update {self.table} set {change}")

    def _do(self, statement: str) -> list[tuple[Any, ...]]:
        """Act like `Database.do`, but keep the connection: PostgreSQL forks for each new one."""
        if not hasattr(self._of_thread, "connection"):
            self._of_thread.connection = self.database.connect("autocommit")
        return execute(self._of_thread.connection, statement)

    def age_first_attempts(self, seconds: int) -> None:
        unit = " * interval '1 second'" if self.is_postgres else ""
        self.update(f"began = began - {seconds}{unit}")

    def recover(self, **options: Any) -> list[sql.Part]:
        return sql.recover(self.client, self.db, **options)

    def outcomes(self) -> list[str]:
        """Recover as if every pause had passed."""
        self.update("due = at")
        return [part.outcome for part in self.recover(wait=0)]

    def drain(self, db: Any = None) -> None:
        def is_empty() -> bool:
            sql.recover(self.client, db or self.db)
            return not self.rows()

        wait_for(is_empty, "an empty outbox")


@pytest.fixture
def outbox(
    database: Database, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> Iterator[Outbox]:
    made = Outbox(database, raftcoord_client)
    with serving(raftcoord_cluster.enable_callbacks(), made.handle) as made.urls["view"]:
        yield made
