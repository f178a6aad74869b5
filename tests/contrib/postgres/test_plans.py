"""No statement reads more of a table than its batch, whatever the planner's statistics say."""

import json
import runpy
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest
from psycopg import Connection

from raftcoord.client import Client, Message, Saga
from raftcoord.contrib import postgres, sql
from raftcoord.contrib.postgres import relay
from raftcoord.contrib.postgres.drivers.psycopg3 import Psycopg
from raftcoord.contrib.sql import clean_up, recovery
from raftcoord.contrib.sql.identity import prefix_of
from raftcoord.testing import MemoryCluster
from tests.contrib.harness.servers import Server
from tests.contrib.sql.backlogs import limit_windows
from tests.released import RELEASES, V0_3_0, V0_4_0, V0_6_0, V0_7_0, released_build

ROWS, BATCH = 4_000, 10
TABLES = "raftcoord.branches", "raftcoord.steps", "raftcoord.outbox"
Plan = dict[str, Any]


@pytest.fixture(scope="module")
def dsn(preparing: Server) -> str:
    with preparing.connect(autocommit=True) as admin:
        # With this collation, the primary keys also serve searches by prefix.
        admin.execute("create database plans template template0 locale 'C'")
    return f"{preparing.dsn} dbname=plans"


SCHEMAS = [release for release in RELEASES[1:] if release not in (V0_3_0, V0_4_0)]
"""The releases with their own `SETUP`. The omitted ones have that of 0.2.0."""
REPEATED = V0_6_0, V0_7_0
"""The releases with the `SETUP` of 0.8.0."""


@pytest.fixture(
    params=[
        pytest.param(one, marks=pytest.mark.before_release if one in REPEATED else ())
        for one in (*SCHEMAS, None)
    ],
    ids=lambda one: one.commit if one else "current",
)
def db(dsn: str, request: pytest.FixtureRequest) -> Iterator[Connection]:
    """Provide a connection to empty tables, which one of the builds has created."""
    setup = postgres.SETUP
    if request.param is not None:
        path = released_build(request.param) / "raftcoord/contrib/postgres/schema.py"
        setup = runpy.run_path(str(path))["SETUP"]
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(f"drop schema if exists raftcoord cascade; {setup}")
        for table in TABLES:
            connection.execute(f"alter table {table} set (autovacuum_enabled = off)")
        yield connection


def record_plans(db: Connection) -> list[Plan]:
    """Return a list that receives the executed plan of each later statement."""
    plans = []
    db.add_notice_handler(
        lambda notice: plans.append(json.loads(str(notice.message_primary).partition("plan:")[2]))
    )
    settings = "min_duration = 0", "analyze = on", "buffers = on", "timing = off", "format = json"
    db.execute("load 'auto_explain'; set auto_explain.log_level = notice")
    db.execute(";".join(f"set auto_explain.log_{setting}" for setting in settings))
    return plans


def scans(node: Plan) -> Iterator[Plan]:
    """Yield the nodes of a plan that read a table."""
    if node.get("Relation Name") in ("branches", "steps", "outbox", "queue") and (
        "Scan" in node["Node Type"]
    ):
        yield node
    for child in node.get("Plans", []):
        yield from scans(child)


def fill(db: Connection, client: Client) -> None:
    """Add waiting and rejected messages, expired barrier rows, and recent markers."""
    cluster = client._core.request("GET", "/v1/status").value["cluster"]
    rows = f"from generate_series(1, {ROWS}) n"
    db.execute(
        "insert into raftcoord.outbox (key, urls, meta, error, due)"
        " select md5(n::text), '{\"mail\": \"https://mail.example/\"}', '{}',"
        f" case when mod(n, 2) = 0 then 'rejected' end, now() - n * interval '1 ms' {rows};"
        " insert into raftcoord.steps (id, participant, cluster, transaction, at)"
        f" select n, 'stock', '{cluster}', n, now() - interval '40 days' {rows};"
        f" insert into raftcoord.branches select '{prefix_of(client)}' || -n || ':db' {rows}"
    )


@pytest.mark.parametrize("statistics", ["none", "of empty tables", "fresh"])
def test_every_statement_reads_one_batch(
    db: Connection,
    raftcoord_cluster: MemoryCluster,
    raftcoord_client: Client,
    monkeypatch: pytest.MonkeyPatch,
    statistics: str,
) -> None:
    client, submit = raftcoord_client, relay._submit
    for module, name in (
        (relay, "BATCH"),
        (relay, "REJECTIONS_READ"),
        (clean_up, "ROWS_PER_RUN"),
        (clean_up, "SLICE"),
    ):
        monkeypatch.setattr(module, name, BATCH)
    # Shorten the batch, so that `deliver` ends after one.
    monkeypatch.setattr(relay, "_submit", lambda *values: [values[2].pop(), submit(*values)][1])
    if statistics == "of empty tables":
        fill(db, client)
        db.execute(";".join(f"delete from {table}" for table in TABLES))
        db.execute(f"vacuum (analyze, truncate off) {', '.join(TABLES)}")
    fill(db, client)
    if statistics == "fresh":
        db.execute(f"analyze {', '.join(TABLES)}")
    plans = record_plans(db)
    for mode in ("force_custom_plan", "force_generic_plan"):
        db.execute(f"set plan_cache_mode = {mode}")
        with sql.step(db, Message("test", 1, mode)):
            sql.send(db, {"mail": "https://mail.example/"})
        with sql.transaction(client, {"db": db}):
            pass
        sql.recover(client, db)
    read = [
        (scan["Actual Loops"] * (scan["Actual Rows"] + scan.get("Rows Removed by Filter", 0)), plan)
        for plan in plans
        for scan in scans(plan["Plan"])
    ]
    assert [(rows, plan["Query Text"]) for rows, plan in read if rows > BATCH] == []
    assert len({plan["Query Text"] for _, plan in read}) == 10, "a statement was not executed"


def test_a_drain_does_not_revisit_deleted_rows(
    dsn: str, db: Connection, raftcoord_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An old snapshot, such as a backup's, keeps the deleted rows and their index entries."""
    fill(db, raftcoord_client)
    monkeypatch.setattr(raftcoord_client, "send", lambda *_, **__: raftcoord_client.attach(1))
    with psycopg.connect(dsn) as backup:
        backup.execute("set transaction isolation level repeatable read; select 1")
        plans = record_plans(db)
        assert len(relay.deliver(raftcoord_client, Psycopg(db))) == ROWS // 2
    blocks = [
        scan["Shared Hit Blocks"] + scan["Shared Read Blocks"]
        for plan in plans
        for scan in scans(plan["Plan"])
        if "due" in scan.get("Index Cond", "")
    ]
    assert max(blocks) <= 2 * blocks[0] + 10, blocks


@pytest.mark.parametrize("analyze", [False, True])
def test_a_backlog_in_one_order_is_read_in_batches_and_then_left_alone(
    db: Connection, raftcoord_client: Client, analyze: bool
) -> None:
    with db.transaction():
        sql.saga(db, {"approval": None}, order="a")
    db.execute(
        "insert into raftcoord.queue (key, name, kind, arguments)"
        f" select n, name, kind, arguments from raftcoord.queue, generate_series(1, {ROWS // 4}) n"
    )
    if analyze:
        db.execute("analyze raftcoord.queue")
    plans = record_plans(db)

    def rows_read() -> list[int]:
        plans.clear()
        recovery.Recovery(raftcoord_client, db).deliver(0)
        return [
            scan["Actual Loops"] * (scan["Actual Rows"] + scan.get("Rows Removed by Filter", 0))
            for plan in plans
            for scan in scans(plan["Plan"])
        ]

    assert max(rows_read()) == relay.BATCH
    query = "select count(*) from raftcoord.queue where due < at + interval '10 s'"
    assert db.execute(query).fetchall() == [(1,)]


@pytest.mark.parametrize("analyze", [False, True])
def test_check_for_due_rows_reads_at_most_one(db: Connection, analyze: bool) -> None:
    db.execute(postgres.SETUP)  # the first schema has no queue
    db.execute(
        "insert into raftcoord.queue (key, name, kind, arguments, due)"
        f" select n, n, 'run', '{{}}', to_timestamp(n) from generate_series(1, {ROWS}) n"
    )
    if analyze:
        db.execute("analyze raftcoord.queue")
    plans = record_plans(db)
    spans = (0, ROWS), (ROWS, ROWS), (1.25, 1.75), (ROWS + 1, 2 * ROWS)
    assert Psycopg(db).records().may_have_rows(spans) == (True, True, False, False)
    assert [
        scan["Actual Rows"] + scan.get("Rows Removed by Filter", 0)
        for plan in plans
        for scan in scans(plan["Plan"])
    ] == [1, 1, 0, 0]


@pytest.mark.parametrize("analyze", [False, True])
def test_held_rows_are_moved_in_batches_and_then_left_alone(
    db: Connection, raftcoord_client: Client, monkeypatch: pytest.MonkeyPatch, analyze: bool
) -> None:
    limit_windows(monkeypatch, 1)
    saga = Saga("order")
    saga.step(print, name="note")
    with db.transaction():
        sql.saga(db, saga, key="NUMBER")
    db.execute(
        "insert into raftcoord.queue (key, kind, arguments)"
        " select n, kind, replace(arguments::text, 'NUMBER', n::text)::json"
        f" from raftcoord.queue, generate_series(1, {ROWS}) n"
    )
    if analyze:
        db.execute("analyze raftcoord.queue")
    plans = record_plans(db)
    for most in relay.BATCH, 1:
        plans.clear()
        recovery.Recovery(raftcoord_client, db).deliver(0)
        assert most == max(
            scan["Actual Loops"] * (scan["Actual Rows"] + scan.get("Rows Removed by Filter", 0))
            for plan in plans
            for scan in scans(plan["Plan"])
        )
    assert sql.backlog(db).ready == ROWS
