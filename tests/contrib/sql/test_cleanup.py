"""Recovery deletes old rows, and leaves the user's work alone."""

import pytest

from raftcoord.client import Client, Message, Misused
from raftcoord.contrib import sql
from tests.contrib.sql.databases import Database, execute, on
from tests.contrib.sql.receivers import Outbox, outbox

__all__ = ["outbox"]
DAY = 86_400


def age(database: Database, table: str, seconds: int, where: str = "true") -> None:
    unit = " * interval '1 second'" if database.kind == "postgres" else ""
    database.do(f"update {database.table(table)} set at = at - {seconds}{unit} where {where}")


def test_recovery_creates_no_tables(database: Database, raftcoord_client: Client) -> None:
    assert sql.recover(raftcoord_client, database.connect()) == []
    with pytest.raises(Exception, match=r"does ?n.t exist|no such table"):
        database.do(f"select 1 from {database.table('steps')}")


def test_recovery_rejects_a_busy_connection(outbox: Outbox) -> None:
    outbox.database.do("create table orders (id int)")
    execute(outbox.db, "insert into orders values (1)")
    with pytest.raises(Misused, match="has a transaction already"):
        outbox.recover()
    query = "select * from orders"
    assert (execute(outbox.db, query), outbox.database.do(query)) == ([(1,)], [])


@pytest.mark.parametrize("prefix", ["", "shop/"])
def test_only_old_steps_of_ended_transactions_are_deleted(
    database: Database, raftcoord_client: Client, prefix: str
) -> None:
    client, db = raftcoord_client, database.connect()
    cluster = client._core.request("GET", "/v1/status").value["cluster"]
    pending = client.saga({"approval": None}).id
    for name, owner, number in [
        ("ended", cluster, 99),
        ("pending", cluster, pending),
        ("recent", cluster, 99),
        ("foreign", "other", 99),
    ]:
        with sql.step(db, Message(owner, number, name, ask="in_order", uid="a")):
            pass
    age(database, "steps", 34 * DAY)
    age(database, "steps", 2 * DAY, "participant <> 'recent'")
    sql.recover(client, db, prefix=prefix)
    count = f"select count(*) from {database.table('steps')}"
    assert database.do(count) == [(3,)]
    assert database.do(f"{count} where participant = 'ended'") == [(0,)]


@on("mysql", "mariadb", "sqlite")
def test_an_order_keeps_its_row_while_it_has_messages(outbox: Outbox) -> None:
    database = outbox.database
    outbox.add("done", order="unused")
    outbox.drain()
    outbox.failing.add(1)
    outbox.add(1, 2)
    age(database, "order_names", DAY)
    (part,) = outbox.recover(wait=0)
    assert database.do("select place from raftcoord_order_names") == [(2,)]
    outbox.add(3)
    outbox.failing.clear()
    outbox.client.attach(part.transaction).wait(30, until="finished")
    outbox.update("due = at")
    outbox.drain()
    assert outbox.seen == ["done", 1, 2, 3]


@on("mysql", "mariadb")
def test_recovery_waits_for_no_open_transaction(outbox: Outbox) -> None:
    database, sender = outbox.database, outbox.database.connect()
    cluster = outbox.client._core.request("GET", "/v1/status").value["cluster"]
    message = Message(cluster, 99, "stock", ask="in_order", uid="a")
    with sql.step(sender, message):
        outbox.send(sender, 1)
    age(database, "steps", 36 * DAY)
    age(database, "order_names", DAY)
    execute(outbox.db, "set innodb_lock_wait_timeout = 1")
    with sql.step(sender, Message(cluster, 99, "stock", ask="in_order", uid="a", decision="abort")):
        outbox.send(sender, 2)
        assert [part.outcome for part in outbox.recover()] == ["sent"]
    assert database.do("select count(*) from raftcoord_steps") == [(1,)]
    outbox.drain()
    assert outbox.seen == [1, 2]
