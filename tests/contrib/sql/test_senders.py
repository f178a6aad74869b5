"""`send` and `saga` in the user's transaction."""

import asyncio
import warnings
from decimal import Decimal
from typing import Any

import pytest

from raftcoord.client import Malformed, Message, Misused
from raftcoord.contrib import sql
from tests.cluster.harness import wait_for
from tests.contrib.sql.databases import Database, execute, on, through
from tests.contrib.sql.receivers import Outbox, outbox

__all__ = ["outbox"]
MAIL = {"mail": "https://mail.example/"}
TEXT = "\0ä😀 '\\%s"


@through(
    *("postgres connection", "mysql", "mysql mysqldb session", "mariadb mysqlconnector"),
    *("mariadb connection", "sqlite", "sqlite connection"),
)
def test_only_committed_messages_are_sent(outbox: Outbox, variant: str) -> None:
    sender = outbox.database.connect(variant)
    outbox.send(sender, "rolled back", None)
    sender.rollback()
    key = outbox.send(sender, TEXT, None)
    assert outbox.recover() == []
    sender.commit()
    assert (outbox.recover(), outbox.recover()) == ([(key, 1, "view", "sent")], [])
    wait_for(lambda: outbox.seen == [TEXT], "delivery")


@through("mysql aiomysql", "mariadb asyncmy session", "sqlite async", "sqlite async connection")
def test_asynchronous_senders(outbox: Outbox, variant: str) -> None:
    async def main() -> None:
        async with outbox.database.async_open(variant) as db:
            await sql.async_send(db, outbox.urls, meta={"n": "rolled back"}, order="a")
            await db.rollback()
            await sql.async_saga(db, outbox.urls, meta={"n": 1}, order="a")
            await sql.async_send(db, outbox.urls, meta={"n": 2}, order="a")
            await db.commit()

    asyncio.run(main())
    outbox.drain()
    assert outbox.seen == [1, 2]


def test_django_sends_only_inside_atomic(outbox: Outbox) -> None:
    db = outbox.database.connect("django")
    from django.db.transaction import atomic

    with pytest.raises(Misused, match="inside a transaction"):
        outbox.send(db, "alone")
    with atomic(db.alias):
        with pytest.raises(KeyError), atomic(db.alias):
            outbox.send(db, "rolled back")
            raise KeyError
        outbox.send(db, 1)
    outbox.drain(db)
    assert outbox.seen == [1]


@on("mysql", "mariadb")
def test_missing_tables_leave_the_open_work_alone(database: Database) -> None:
    database.do("create table orders (id int)")
    db = database.connect()
    execute(db, "insert into orders values (1)")
    for order in None, "a":
        with pytest.raises(Misused, match=r"sql\.setup\(connection\)"):
            sql.send(db, MAIL, order=order)
    assert (execute(db, "select * from orders"), database.do("select * from orders")) == (
        [(1,)],
        [],
    )


@on("postgres", "sqlite")
def test_first_message_creates_the_tables_in_its_transaction(database: Database) -> None:
    database.do("create table orders (id int)")
    db = database.connect()
    execute(db, "insert into orders values (1)")
    sql.send(db, MAIL, order="a")
    db.rollback()
    assert database.do("select * from orders") == []


@on("mysql", "mariadb", "sqlite")
def test_last_insert_id_stays_the_users(outbox: Outbox) -> None:
    is_sqlite = outbox.database.kind == "sqlite"
    key = "integer primary key" if is_sqlite else "int auto_increment primary key"
    outbox.database.do(f"create table orders (id {key})", "insert into orders values (41)")
    execute(outbox.db, "insert into orders values (null)")
    outbox.add(1)
    function = "last_insert_rowid" if is_sqlite else "last_insert_id"
    assert execute(outbox.db, f"select {function}()") == [(42,)]


def test_invalid_arguments_are_rejected_at_once(database: Database) -> None:
    db = database.connect("autocommit")
    messages: list[tuple[Any, Any, str]] = [
        (MAIL["mail"], None, "urls must be a dict"),
        ({}, None, "urls"),
        ({"": MAIL["mail"]}, None, "receiver is empty"),
        ({"mail": None}, None, "url must be a str"),
        ({"mail": "/mail"}, None, "not an http"),
        (MAIL, [1], "meta must be a dict"),
        (MAIL, {"a": object()}, "meta is not JSON"),
        (MAIL, {"a": float("nan")}, "is nan"),
        (MAIL, {"a": b"bolt"}, "bytes"),
        (MAIL, {"a": {7: 1}}, "int key 7"),
        (MAIL, {"a": "x" * 65_536}, "at most 65536"),
    ]
    for receivers, meta, text in messages:
        with pytest.raises(Malformed, match=text):
            sql.send(db, receivers, meta=meta)
    for options, text in [
        ({"order": ""}, "order is empty"),
        ({"order": 42}, "order must be a str"),
        ({"order": "a" * 257}, "order"),
        ({"timeout": 0}, "timeout"),
        ({"retention": 60}, "retention"),
        ({"abort_on": [200]}, "abort_on contains 200"),
        ({"headers": {"Host": "a"}}, "cannot set 'Host'"),
        ({"retry_interval": 9, "max_retry_interval": 8}, "at least retry_interval"),
        ({"retention": 31 * 86_400}, "retention"),
    ]:
        with pytest.raises(Malformed, match=text):
            sql.saga(db, MAIL, **options)
    with pytest.raises(Misused, match="inside a transaction"):
        sql.send(db, MAIL)


@pytest.mark.parametrize("add", [sql.send, sql.saga])
def test_converted_meta_is_stored_with_a_warning(outbox: Outbox, add: Any) -> None:
    meta = {"n": 1, "price": Decimal("10")}
    with warnings.catch_warnings(action="error"), pytest.raises(UserWarning):
        add(outbox.db, outbox.urls, meta=meta)
    with pytest.warns(match=r"meta\['price'\].*Decimal.*arrives as str") as seen:
        add(outbox.db, outbox.urls, meta=meta)
    outbox.db.commit()
    assert [one.filename for one in seen] == [__file__]
    (part,) = outbox.recover()
    assert outbox.client.transaction_state(part.transaction)["meta"] == {"n": 1, "price": "10"}


@through("sqlite session", "sqlite connection")
def test_a_savepoint_whose_release_would_commit_is_rejected(outbox: Outbox, variant: str) -> None:
    db = outbox.database.connect(variant)
    with sql.step(db, Message("test", 1, "stock")), db.begin_nested():
        outbox.send(db, "in a step")
    with pytest.raises(Misused, match="before the savepoint"), db.begin_nested():
        outbox.send(db, "alone")
    outbox.send(db, "rolled back")
    with db.begin_nested():
        outbox.send(db, "rolled back")
    db.rollback()
    assert outbox.rows() == [(1,)]


@through("sqlite session")
def test_a_failed_begin_does_not_make_a_savepoint_safe(outbox: Outbox, variant: str) -> None:
    db = outbox.database.connect(variant, timeout=0)
    execute(outbox.db, "begin immediate")
    with pytest.raises(Exception, match="database is locked"):
        outbox.send(db, 1)
    outbox.db.rollback()
    with pytest.raises(Misused, match="before the savepoint"), db.begin_nested():
        outbox.send(db, 1)
