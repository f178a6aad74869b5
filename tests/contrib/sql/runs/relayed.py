"""A checkout with rows, whose relay and worker take turns in the test's thread."""

from typing import Any

import pytest
from click.testing import CliRunner, Result

from raftcoord.cli import main
from raftcoord.client import Client, Saga
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.contrib import sql
from tests.contrib.sql.databases import Database
from tests.contrib.sql.receivers import Outbox

HOUR = 3_600


class Shop(Outbox):
    """An outbox of runs with the wait `paid`. The step `ship` records its signal in `seen`."""

    def __init__(self, database: Database, client: Client) -> None:
        super().__init__(database, client)
        self.runs = database.table("runs")
        self.saga = Saga("checkout", db=sql.Database(database.connect))
        self.saga.wait_for("paid", timeout=100 * HOUR)
        self.saga.step(lambda message: self.seen.append(message.results["paid"]), name="ship")

    def place(self, *keys: str, **options: Any) -> None:
        for key in keys:
            sql.saga(self.db, self.saga, key=key, **options)
        self.db.commit()

    def pay(self, *keys: str) -> None:
        for key in keys:
            sql.signal(self.db, self.saga, key, "paid", f"payment {key}")
        self.db.commit()

    def cancel(self, key: str) -> None:
        sql.cancel(self.db, self.saga, key)
        self.db.commit()

    def work(self) -> None:
        self.saga.work(self.client, once=True, concurrency=1)

    def advance(self) -> None:
        """Relay, and then work."""
        self.recover(wait=0)
        self.work()

    def waiting(self, *keys: str) -> None:
        """Bring new runs to their wait."""
        self.place(*keys)
        self.advance()
        assert self.states(*keys) == ["waiting"] * len(keys)

    def states(self, *keys: str) -> list[str | None]:
        found = [sql.status(self.db, self.saga, key) for key in keys]
        return [None if each is None else each.state for each in found]

    def run(self, key: str) -> Any:
        """Return the cluster's view of a run."""
        target = f"/v1/transactions?key=steps/checkout/{key}"
        return self.client._core.request("GET", target).value["transactions"][0]

    def forget(self, key: str) -> None:
        """Give up on a run, as an operator does."""
        for verb in "rollback", "forget":
            self.client._core.request("POST", f"/v1/transactions/{self.run(key)['id']}/{verb}")

    def pass_time(self, seconds: int) -> None:
        """Make the rows of runs older."""
        change = f"checked = checked - {seconds}, ended = ended - {seconds}"
        self.database.do(f"update {self.runs} set {change}")

    def audit(self) -> None:
        self.pass_time(HOUR + 1)
        self.recover(wait=0)

    def command(self, name: str, *words: str) -> Result:
        return CliRunner().invoke(main, ["tx", name, "--dsn", self.database.url(), *words])


@pytest.fixture
def shop(database: Database, raftcoord_client: Client) -> Shop:
    return Shop(database, raftcoord_client)


@pytest.fixture
def requests(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Provide the list of the clients' reads of transactions by key."""
    request = ClusterConnection.request
    made = []

    def record(connection: Any, method: str, target: str, *rest: Any, **options: Any) -> Any:
        if "?key=" in target:
            made.append(target)
        return request(connection, method, target, *rest, **options)

    monkeypatch.setattr(ClusterConnection, "request", record)
    return made
