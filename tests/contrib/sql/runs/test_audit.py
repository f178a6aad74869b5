"""The relay marks lost runs and deletes old ones, and commands show them from their rows."""

import json
from unittest.mock import Mock

import pytest

from raftcoord.client import Saga, Unavailable
from raftcoord.contrib import sql
from raftcoord.contrib.sql import clean_up, recovery
from raftcoord.contrib.sql.runs import audit
from raftcoord.errors import BodyTooLarge, OutcomeLost, TransactionDecided
from raftcoord.testing import MemoryCluster
from tests.contrib.sql.backlogs import limit_windows
from tests.contrib.sql.databases import DAY, execute, on, through
from tests.contrib.sql.runs.relayed import HOUR, requests, shop

__all__ = ["requests", "shop"]


def test_forgotten_run_is_lost_after_an_hour_and_fails_the_check(shop, caplog):
    shop.waiting("1", "ä2")
    shop.pay("1")
    shop.database.do(f"delete from {shop.table}")  # the wake
    shop.forget("1")
    shop.pass_time(HOUR - 600)
    shop.recover()
    assert shop.command("backlog", "--max-age", "1h").exit_code == 0
    shop.audit()
    assert shop.states("1", "ä2") == ["lost", "waiting"]
    assert "steps/checkout/1 is lost" in caplog.text
    with pytest.raises(OutcomeLost):
        shop.cancel("1")
    shop.db.rollback()

    check = shop.command("backlog", "--max-age", "1h")
    assert (check.exit_code, "1 runs are lost" in check.stderr) == (1, True)
    assert '{"paid": "payment 1"}' in check.stdout
    found = json.loads(shop.command("backlog", "--json").stdout)
    assert (found["lost"], found["lost_runs"][0]["key"]) == (1, "steps/checkout/1")
    shop.database.do(f"delete from {shop.runs} where id = 'steps/checkout/1'")
    assert shop.command("backlog", "--max-age", "1h").exit_code == 0


@on("postgres", "sqlite")
def test_closed_row_still_guards_its_key_and_calls_no_function(shop):
    shop.waiting("done", "undone")
    assert "not lost" in shop.command("close", "steps/checkout/done", "--as", "aborted").stderr
    shop.pay("done")
    shop.database.do(f"update {shop.runs} set lost = 1")  # the cluster has both runs after all
    for key, state in ("done", "committed"), ("undone", "aborted"):
        assert shop.command("close", f"steps/checkout/{key}", "--as", state).exit_code == 0
    assert shop.command("backlog", "--max-age", "1h").exit_code == 0
    shop.advance()
    shop.place("done", "undone")
    shop.pay("done")
    with pytest.raises(TransactionDecided):
        shop.pay("undone")
    shop.db.rollback()
    shop.audit()
    assert (shop.states("done", "undone"), shop.seen) == (["committed", "aborted"], [])
    assert shop.rows() == []


@on("postgres", "sqlite")
def test_committed_run_can_be_lost_until_its_last_hook_has_succeeded(shop):
    def mail(message):
        if message.key.endswith("hook"):
            raise OSError("no mail")

    shop.saga.on_commit(lambda message: None, name="first")
    shop.saga.on_commit(mail)
    shop.waiting("hook", "done")
    shop.pay("hook", "done")
    shop.advance()
    found = sql.status(shop.db, shop.saga, "hook")
    assert (found.state, found.ended, "no mail" in found.error) == ("committed", None, True)
    shop.pass_time(2 * HOUR)
    with MemoryCluster() as cluster, cluster.client() as client:
        sql.recover(client, shop.db)
    assert shop.states("hook", "done") == ["lost", "committed"]
    with pytest.raises(TransactionDecided):
        shop.cancel("hook")
    shop.db.rollback()
    assert "as committed" in shop.command("close", "steps/checkout/hook", "--as", "aborted").stderr


@on("sqlite")
def test_wake_that_finds_no_run_has_its_row_checked_at_once(shop):
    shop.waiting("1")
    shop.pay("1")
    with MemoryCluster() as cluster, cluster.client() as client:
        sql.recover(client, shop.db)
    assert shop.states("1") == ["lost"]


@on("postgres", "sqlite")
def test_failed_read_postpones_only_its_row_and_only_by_a_minute(shop, monkeypatch):
    shop.waiting("1", "2")
    with monkeypatch.context() as patch:
        patch.setattr(audit, "together", lambda *_: [Unavailable("no leader"), None])
        with pytest.raises(Unavailable):
            shop.audit()
    assert sorted(shop.states("1", "2")) == ["lost", "waiting"]
    shop.forget("1")
    shop.forget("2")
    shop.pass_time(61)
    shop.recover()
    assert shop.states("1", "2") == ["lost", "lost"]


def test_rows_in_transit_are_not_lost_but_one_without_its_outbox_row_is(shop, monkeypatch):
    shop.place("deleted")
    shop.database.do(f"delete from {shop.table}")
    shop.place("first", "behind", order="a")
    shop.recover(wait=0)
    limit_windows(monkeypatch, 1)
    shop.place("held", "cancelled")
    shop.cancel("cancelled")
    shop.audit()
    states = shop.states("deleted", "first", "behind", "held", "cancelled")
    assert states == ["lost", "queued", "queued", "queued", "undoing"]


@on("sqlite")
def test_run_that_leaves_the_outbox_during_the_check_is_not_lost(shop, monkeypatch):
    together = audit.together

    def then_begin(*arguments):
        views = together(*arguments)
        sql.recover(shop.client, shop.database.connect())
        return views

    monkeypatch.setattr(audit, "together", then_begin)
    shop.place("1")
    shop.pass_time(2 * HOUR)
    list(audit.slices(shop.client, recovery.Recovery(shop.client, shop.db)._records))
    assert (shop.states("1"), shop.rows()) == (["queued"], [])


@on("sqlite")
def test_run_that_ends_during_the_check_is_neither_lost_nor_deleted(shop, monkeypatch):
    together = audit.together
    monkeypatch.setattr(audit, "together", lambda *given: shop.work() or together(*given))
    shop.waiting("1")
    shop.pay("1")
    shop.audit()
    assert shop.states("1") == ["committed"]


@pytest.mark.parametrize("ended_by", ["worker", "operator"])
def test_run_that_ends_before_its_row_is_claimed_keeps_that_row(shop, monkeypatch, ended_by):
    records = recovery.Recovery(shop.client, shop.db)._records
    on_runs = records.on_runs

    def after_the_end(*, writes):
        if writes and ended_by == "worker":
            shop.work()
        elif writes:
            shop.command("close", "steps/checkout/1", "--as", "committed")
        return on_runs(writes=writes)

    shop.waiting("1")
    if ended_by == "worker":
        shop.pay("1")
    else:
        shop.forget("1")
    shop.audit()
    assert shop.states("1") == ["running" if ended_by == "worker" else "lost"]
    shop.pass_time(2 * HOUR)
    monkeypatch.setattr(records, "on_runs", after_the_end)
    list(audit.slices(shop.client, records))
    assert shop.states("1") == ["committed"]
    shop.pass_time(36 * DAY)
    shop.recover()
    assert shop.states("1") == [None]


@on("sqlite")
def test_run_that_an_operator_aborts_before_its_first_step_is_not_lost(shop):
    shop.place("1")
    shop.recover()
    shop.client.attach(shop.run("1")["id"]).rollback()
    shop.audit()
    assert shop.states("1") == ["queued"]
    shop.work()
    assert shop.states("1") == ["aborted"]


@on("sqlite")
def test_rejected_begin_is_lost_until_a_worker_takes_the_run(shop, monkeypatch):
    shop.place("1")
    with monkeypatch.context() as patch:
        patch.setattr(
            "raftcoord.contrib.sql.run_groups.begin_run", Mock(side_effect=BodyTooLarge(""))
        )
        shop.audit()
    assert shop.states("1") == ["lost"]
    assert shop.outcomes() == ["sent"]
    shop.work()
    assert shop.states("1") == ["waiting"]


@on("sqlite")
@pytest.mark.parametrize("has_run", [False, True])
def test_new_cluster_loses_the_run_and_the_right_one_finds_it_again(shop, has_run):
    shop.waiting("1")
    shop.pass_time(2 * HOUR)
    with MemoryCluster() as cluster, cluster.client() as client:
        if has_run:
            client.saga({"paid": None, "(commit)": None}, key="steps/checkout/1")
        sql.recover(client, shop.db)
    assert shop.states("1") == ["lost"]
    shop.audit()
    assert shop.states("1") == ["waiting"]


@on("sqlite")
def test_restore_loses_the_run_and_stalls_no_other_row(shop, raftcoord_cluster):
    shop.waiting("1")
    shop.pay("1")
    shop.place("2")
    raftcoord_cluster.do(lambda server: server.machine.transactions.mark_lost("old", 1))
    keys = raftcoord_cluster.do(lambda server: server.machine.transactions.stored.keys)
    keys["steps/checkout/1"] = 1  # a restored node indexes the keys of lost runs when it starts
    shop.audit()
    assert (shop.states("1", "2"), shop.rows()) == (["lost", "queued"], [])
    shop.database.do("delete from raftcoord_runs where lost is not null")
    shop.place("1", "3")
    assert sorted(shop.outcomes()) == ["rejected", "sent"]


@on("postgres", "sqlite")
@pytest.mark.parametrize("earlier", ["unfinished", "finished", "remembered", "other meta"])
def test_row_whose_key_names_a_run_without_a_row_is_lost_at_once(shop, raftcoord_cluster, earlier):
    plain = Saga("checkout")
    plain.step(lambda message: None, name="ship")
    begin = plain.start if earlier == "unfinished" else plain.run
    begin(shop.client, {"n": 1} if earlier == "other meta" else {}, key="1")
    if earlier == "remembered":
        raftcoord_cluster.advance(DAY)
    shop.place("1")
    shop.recover()
    assert shop.states("1") == ["lost"]


def test_row_costs_one_read_an_hour_for_all_relays(shop, requests, monkeypatch):
    monkeypatch.setattr(clean_up, "SLICE", 2)
    shop.waiting("1", "2", "3", "4", "5")
    shop.recover()
    assert requests == []
    shop.pass_time(2 * HOUR)
    relay = recovery.Recovery(shop.client, shop.db)
    relay.run(0)
    assert (relay.clean_up(), len(requests)) == (True, 2)
    for _ in range(2):
        shop.recover()
        assert len(requests) == 5


@on("postgres", "mysql", "mariadb")
def test_locked_row_delays_no_other(shop):
    shop.waiting("1", "2")
    shop.forget("1")
    shop.forget("2")
    shop.pass_time(2 * HOUR)
    execute(
        shop.database.connect(),
        f"select 1 from {shop.runs} where id = 'steps/checkout/1' for update",
    )
    shop.recover()
    assert shop.states("1", "2") == ["waiting", "lost"]


@on("postgres")
def test_locked_row_does_not_end_the_pass_after_its_slice(shop, monkeypatch):
    monkeypatch.setattr(clean_up, "SLICE", 2)
    shop.waiting("1", "2", "3", "4")
    for key in "234":
        shop.forget(key)
    shop.pass_time(2 * HOUR)
    first = "where id = 'steps/checkout/1'"
    shop.database.do(f"update {shop.runs} set checked = 0 {first}")
    execute(shop.database.connect(), f"select 1 from {shop.runs} {first} for update")
    shop.recover()
    assert shop.states("2", "3", "4") == ["lost"] * 3


def test_rows_are_deleted_35_days_after_their_end_unless_a_hook_remains(shop, monkeypatch):
    def mail(message):
        if message.key.endswith("hook"):
            raise OSError

    monkeypatch.setattr(clean_up, "SLICE", 1)
    shop.saga.on_commit(mail)
    keys = "paid", "cancelled", "hook", "lost", "waiting"
    shop.waiting(*keys)
    shop.pay("paid", "hook")
    shop.cancel("cancelled")
    shop.forget("lost")
    shop.advance()
    shop.pass_time(35 * DAY - 600)
    shop.recover()
    assert shop.states(*keys) == ["committed", "aborted", "committed", "lost", "waiting"]
    shop.pass_time(40 * DAY)
    shop.recover()
    assert shop.states(*keys) == [None, None, "committed", "lost", "waiting"]


@through("postgres psycopg2", "postgres asyncpg", "mariadb asyncmy", "sqlite aiosqlite")
def test_relay_works_through_other_drivers(shop, variant):
    shop.waiting("1")
    shop.place("2")
    shop.database.do(f"delete from {shop.table}")
    shop.pay("1")
    with sql.Database(shop.database.engine(variant)).connect_relay() as connection:
        for _ in range(2):
            shop.pass_time(36 * DAY)
            sql.recover(shop.client, connection)
            shop.work()
    assert (shop.states("1", "2"), shop.seen) == ([None, "lost"], ["payment 1"])


def test_database_without_the_table_works_as_before(shop):
    shop.database.do(f"drop table {shop.runs}")
    sql.saga(shop.db, {"approval": None})
    shop.db.commit()
    assert shop.outcomes() == ["sent"]
    assert shop.command("backlog", "--max-age", "1h").exit_code == 0
    assert shop.command("status", "steps/checkout/1").exit_code == 69


@on("postgres", "mysql", "mariadb")
@pytest.mark.parametrize("may_read", [False, True])
def test_role_without_rights_on_the_table_still_relays(shop, may_read, caplog):
    database, user = shop.database, f"relay_{shop.database.name}"
    sql.setup(shop.db)
    shop.db.commit()
    if shop.is_postgres:
        account, tables = user, ["steps", "fences", "outbox", "queue"]
        database.do(f"create role {user} login")
    else:
        account = f"{user}@localhost"
        tables = ["steps", "fences", "outbox", "order_names", "branches", "database"]
        database.do(f"create user {account}")
    for name in tables:
        database.do(f"grant select, insert, update, delete on {database.table(name)} to {account}")
    if database.kind == "mysql":
        database.do(f"grant xa_recover_admin on *.* to {account}")
    if may_read:
        database.do(f"grant select on {shop.runs} to {account}")
    dsn = database.url().replace("//postgres@", f"//{user}@").replace("//root", f"//{user}")
    database.url = lambda: dsn
    unused = shop.command("recover", "--nodes", shop.client._core.urls[0])
    assert (unused.exit_code, unused.stderr, "grant" in caplog.text) == (0, "", False)
    assert shop.command("backlog", "--max-age", "1h").exit_code == 0

    shop.waiting("1")
    shop.pay("1")
    shop.pass_time(2 * HOUR)
    relay = shop.command("recover", "--nodes", shop.client._core.urls[0])
    assert (relay.exit_code, shop.rows()) == (0, [])
    assert "grant select, update, delete" in relay.stderr + caplog.text
    check = shop.command("backlog", "--max-age", "1h")
    fails = shop.is_postgres and not may_read  # MySQL hides the table
    assert (check.exit_code, "grant select" in check.stderr) == (fails, fails)
    assert shop.command("status", "steps/checkout/1").exit_code == (0 if may_read else 69)


def test_status_shows_a_run_of_last_month(shop):
    shop.waiting("ä")
    shop.pay("ä")
    sql.cancel(shop.db, shop.saga, "ä", "changed\x1b her mind")
    shop.db.commit()
    shop.advance()
    shop.pass_time(30 * DAY)
    run = json.loads(shop.command("status", "steps/checkout/ä", "--json").stdout)
    assert (run["state"], run["step"], run["error"]) == ("aborted", "paid", None)
    assert run["signals"] == run["results"] == {"paid": "payment ä"}
    assert run["ended"] < run["began"] - 29 * DAY
    shown = shop.command("status", "steps/checkout/ä").stdout
    lines = dict(line.split(None, 1) for line in shown.splitlines())
    assert lines["reason"] == "changed\\x1b her mind"
    assert lines["signals"] == '{"paid": "payment ä"}'
    assert {"began", "ended"} <= lines.keys()


@on("sqlite")
def test_status_explains_an_unknown_or_partial_key(shop):
    unknown = shop.command("status", "steps/checkout/1")
    assert (unknown.exit_code > 0, "has no row" in unknown.stderr) == (True, True)
    partial = shop.command("status", "password=secret")
    assert ("whole key" in partial.stderr, "secret" in partial.stderr) == (True, False)
