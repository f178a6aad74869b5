"""Recovery deletes old rows, and leaves the user's work alone."""

from pathlib import Path

import pytest

from raftcoord.client import Client, Message, Misused
from raftcoord.contrib import sql
from raftcoord.contrib.mysql.xa import xid_of
from raftcoord.contrib.sql import databases
from raftcoord.contrib.sql.identity import gid_of, prefix_of
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for
from tests.contrib.harness.following import following
from tests.contrib.sql.databases import DAY, Database, age, execute, on
from tests.contrib.sql.programs import count_rows
from tests.contrib.sql.receivers import Outbox, outbox

__all__ = ["outbox"]
OLD_ROWS = 350
"""Several slices of a clean-up, and a partial one."""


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


@on("mysql", "mariadb", "sqlite")
def test_an_order_that_is_used_during_the_clean_up_keeps_its_row(outbox, monkeypatch):
    outbox.add(1)
    outbox.drain()
    age(outbox.database, "order_names", DAY)
    records = databases.blocking(outbox.database.connect(), begins=True).records()
    writing = records._writing

    def after_use():
        outbox.add(2)
        outbox.database.do(f"delete from {outbox.table}")
        return writing()

    monkeypatch.setattr(records, "_writing", after_use)
    assert records.expire_orders(1) == 1
    assert outbox.database.do("select place from raftcoord_order_names") == [(2,)]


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


def add_old_rows(outbox: Outbox, table: str) -> None:
    cluster = outbox.client._core.request("GET", "/v1/status").value["cluster"]
    prefix = prefix_of(outbox.client)

    def row(number: int) -> str:
        gid = gid_of(prefix, number, "east")
        return {
            "steps": f"('{number}', 'stock', '{cluster}', {number}, 'done', 'null', 0, 0)",
            "order_names": f"('{number}', 1, 0)",
            "branches": f"('{xid_of(gid)}', '{gid}', 0, 0)",
        }[table]

    rows = ", ".join(row(1000 + number) for number in range(OLD_ROWS))
    outbox.database.do(f"insert into raftcoord_{table} values {rows}")


@pytest.mark.parametrize(
    ("database", "table", "runner"),
    [
        ("mysql", "steps", "function"),
        ("mariadb", "order_names", "function"),
        ("mysql", "branches", "function"),
        ("sqlite", "order_names", "function"),
        ("sqlite", "steps", "service"),
        ("mariadb", "branches", "service"),
    ],
    indirect=["database"],
)
def test_a_message_is_delivered_during_a_long_clean_up(
    outbox: Outbox, raftcoord_cluster: MemoryCluster, tmp_path: Path, table: str, runner: str
) -> None:
    """The first deletion makes the message due, and its delivery records the rows that are left."""
    database = outbox.database
    add_old_rows(outbox, table)
    outbox.add(1, order=None)
    outbox.update(f"due = at + {DAY}")
    database.do(
        "create table remaining (amount int)",
        f"create trigger sending after delete on raftcoord_{table} for each row"
        " begin update raftcoord_outbox set due = at; end",
        "create trigger delivering after delete on raftcoord_outbox for each row"
        f" begin insert into remaining select count(*) from raftcoord_{table}; end",
    )
    if runner == "function":
        assert [part.outcome for part in outbox.recover()] == ["sent"]
        assert count_rows(database, table) == 0
    else:
        with following(raftcoord_cluster, database.url(), tmp_path / "log", without="") as service:
            service.expect('"sent"')
            wait_for(lambda: count_rows(database, table) == 0, "the end of the clean-up")
    ((remaining,),) = database.do("select amount from remaining")
    assert remaining > OLD_ROWS / 2


@on("postgres")
def test_postgres_deletes_the_old_steps_of_all_slices(outbox: Outbox) -> None:
    cluster = outbox.client._core.request("GET", "/v1/status").value["cluster"]
    for number in range(1000, 1000 + OLD_ROWS):
        with sql.step(outbox.db, Message(cluster, number, "stock", ask="in_order")):
            pass
    age(outbox.database, "steps", 36 * DAY)
    outbox.recover()
    assert count_rows(outbox.database, "steps") == 0


@on("mysql")
def test_deliveries_go_on_without_the_right_to_list_parts(
    outbox: Outbox, raftcoord_cluster: MemoryCluster, tmp_path: Path
) -> None:
    database = outbox.database
    user = f"app_{database.name}"
    database.do(
        f"create user {user}@localhost",
        f"grant select, insert, update, delete on {database.name}.* to {user}@localhost",
    )
    with sql.transaction(outbox.client, {"east": outbox.db}):
        outbox.send(outbox.db, 1, order=None)
    with pytest.raises(Misused, match="GRANT XA_RECOVER_ADMIN"):
        sql.recover(outbox.client, database.connect(user=user))
    assert outbox.rows() == []
    dsn = database.url().replace("root@", f"{user}@")
    with following(raftcoord_cluster, dsn, tmp_path / "log", without="") as service:
        service.expect("GRANT XA_RECOVER_ADMIN")
        outbox.add(2, order=None)
        service.expect('"sent"')
