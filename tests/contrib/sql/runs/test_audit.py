"""The relay marks lost runs and deletes old ones, and commands show them from their rows."""

import json
from unittest.mock import Mock

import pytest

from raftcoord.client import Saga
from raftcoord.contrib import sql
from raftcoord.contrib.sql import clean_up, recovery
from raftcoord.contrib.sql.runs import audit
from raftcoord.errors import BodyTooLarge, Forbidden, OutcomeLost
from raftcoord.testing import MemoryCluster
from tests.contrib.sql.backlogs import limit_windows
from tests.contrib.sql.databases import DAY, execute, on, through
from tests.contrib.sql.runs.relayed import HOUR, requests, shop

__all__ = ["requests", "shop"]


def test_forgotten_run_is_lost_after_an_hour_and_fails_the_check(shop, caplog):
    shop.waiting("1", "ä2")
    shop.pay("1")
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
    raftcoord_cluster.do(lambda server: list(server.machine.transactions.stored.rebuild()))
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


@on("sqlite")
def test_run_that_the_relay_may_not_read_is_left_alone(shop, monkeypatch):
    shop.waiting("1")
    monkeypatch.setattr(audit, "together", lambda *_: [Forbidden("no rule")])
    shop.audit()
    assert shop.states("1") == ["waiting"]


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


@through("postgres psycopg2", "postgres session", "mysql mysqldb", "sqlite django")
def test_check_works_through_other_drivers(shop, variant):
    shop.place("1")
    shop.database.do(f"delete from {shop.table}")
    shop.pass_time(2 * HOUR)
    sql.recover(shop.client, shop.database.connect(variant))
    assert shop.states("1") == ["lost"]


def test_database_without_the_table_works_as_before(shop):
    shop.database.do(f"drop table {shop.runs}")
    sql.saga(shop.db, {"approval": None})
    shop.db.commit()
    assert shop.outcomes() == ["sent"]
    assert shop.command("backlog", "--max-age", "1h").exit_code == 0
    assert shop.command("status", "steps/checkout/1").exit_code == 69


@on("postgres", "mysql", "mariadb")
@pytest.mark.parametrize("may_read", [False, True])
def test_role_without_rights_on_the_table_still_relays(shop, may_read):
    database, user = shop.database, f"relay_{shop.database.name}"
    shop.waiting("1")
    shop.pay("1")
    shop.pass_time(2 * HOUR)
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
    relay = shop.command("recover", "--nodes", shop.client._core.urls[0])
    assert (relay.exit_code, relay.stderr, shop.rows()) == (0, "", [])
    assert shop.command("backlog", "--max-age", "1h").exit_code == 0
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
