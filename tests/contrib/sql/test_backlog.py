"""The outbox's backlog: its age shows a relay that is down, and not the rows that rightly wait."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner, Result

from raftcoord.cli import main
from raftcoord.client import Misused, Unavailable
from raftcoord.contrib import sql
from tests.contrib.sql.databases import Database, on, through
from tests.contrib.sql.receivers import Outbox, outbox

__all__ = ["outbox"]
HOUR = 3_600
FORBIDDEN = {"view": "https://forbidden.example/"}


def backdate(outbox: Outbox, *columns: str) -> None:
    """Move times of all rows an hour into the past."""
    hour = "interval '1 hour'" if outbox.is_postgres else HOUR
    changes = ", ".join(f"{column} = {column} - {hour}" for column in columns)
    for table in {outbox.table, outbox.database.table("outbox")}:
        outbox.database.do(f"update {table} set {changes}")


def summary(outbox: Outbox) -> tuple[int, int, int, int]:
    """Return the counts of ready, waiting and rejected rows, and the age in hours."""
    found = sql.backlog(outbox.db)
    return found.ready, found.waiting, found.rejected, round(found.age / HOUR)


def command(dsn: str, *words: str) -> Result:
    return CliRunner().invoke(main, ["tx", "backlog", "--dsn", dsn, *words])


@pytest.mark.parametrize("order", [None, "a"])  # PostgreSQL has a table for each
def test_age_is_that_of_the_oldest_ready_row(outbox: Outbox, order: str | None) -> None:
    outbox.add(1, order=order)
    backdate(outbox, "at", "due")
    outbox.add(2, order=None)
    outbox.add_saga(3)
    outbox.add_saga(4)
    assert summary(outbox) == (4, 0, 0, 1)
    outbox.drain()
    assert sql.backlog(outbox.db) == (0, 0, 0, 0)


def test_age_grows_while_the_relay_cannot_reach_the_cluster(
    outbox: Outbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    outbox.add(1)
    backdate(outbox, "at", "due")
    monkeypatch.setattr(outbox.client, "send", Mock(side_effect=Unavailable("no leader")))
    with pytest.raises(Unavailable):
        outbox.recover()
    assert summary(outbox) == (1, 0, 0, 1)


def test_rows_behind_a_slow_saga_have_an_age_only_if_the_relay_is_down(outbox: Outbox) -> None:
    sql.saga(outbox.db, {"approval": None}, order="a")
    outbox.add(1, 2)
    backdate(outbox, "at")
    assert outbox.outcomes() == ["sent"]
    assert summary(outbox) == (0, 3, 0, 0)
    backdate(outbox, "due")
    assert summary(outbox) == (0, 3, 0, 1)


def test_rejected_rows_and_their_successors_have_no_age(outbox: Outbox) -> None:
    sql.send(outbox.db, FORBIDDEN)
    sql.send(outbox.db, FORBIDDEN, order="a")
    outbox.add(1)
    assert outbox.outcomes() == ["rejected", "rejected"]
    backdate(outbox, "at", "due")
    assert summary(outbox) == (0, 1, 2, 0)


def test_database_without_tables_has_no_backlog_and_gets_no_tables(database: Database) -> None:
    assert sql.backlog(database.connect()) == (0, 0, 0, 0)
    with pytest.raises(Exception, match=r"no such table|does not exist|doesn't exist"):
        database.do(f"select * from {database.table('outbox')}")


@through("postgres", "postgres session", "mysql", "mariadb connection", "sqlite", "sqlite session")
def test_each_call_sees_new_commits_and_leaves_the_connection_idle(
    outbox: Outbox, variant: str
) -> None:
    monitor = outbox.database.connect(variant)
    for count in 1, 2:
        outbox.add_saga(count)
        assert sql.backlog(monitor).ready == count
    sql.recover(outbox.client, monitor)  # it rejects an open transaction


def test_open_transaction_is_neither_counted_nor_committed(outbox: Outbox) -> None:
    outbox.add_saga(1)
    outbox.send(outbox.db, 2)
    assert sql.backlog(outbox.database.connect()).ready == 1
    with pytest.raises(Misused, match="has a transaction already"):
        sql.backlog(outbox.db)
    outbox.db.rollback()
    assert len(outbox.rows()) == 1


@on("postgres", "mysql", "mariadb")
def test_select_is_the_only_right_that_is_needed(outbox: Outbox) -> None:
    database, user = outbox.database, f"monitor_{outbox.database.name}"
    outbox.add(1, order=None)
    outbox.add(2)
    if outbox.is_postgres:
        database.do(f"create role {user} login", f"grant usage on schema raftcoord to {user}")
        grant = f"grant select on raftcoord.outbox, raftcoord.queue to {user}"
    else:
        account = f"{user}@localhost"
        database.do(f"create user {account}", f"grant select on raftcoord_fences to {account}")
        grant = f"grant select on raftcoord_outbox to {account}"
    dsn = database.url().replace("//postgres@", f"//{user}@").replace("//root", f"//{user}")
    denied = command(dsn)
    assert denied.exit_code == 69
    assert "denied" in denied.stderr
    database.do(grant)
    assert json.loads(command(dsn, "--json").stdout)["ready"] == 2


@on("sqlite")
def test_sqlite_file_can_be_read_only(outbox: Outbox) -> None:
    outbox.add(1)
    uri = f"{Path(outbox.database.name).as_uri()}?mode=ro"
    with closing(sqlite3.connect(uri, uri=True)) as monitor:
        assert sql.backlog(monitor).ready == 1


def test_command_fails_only_above_the_max_age(outbox: Outbox) -> None:
    dsn = outbox.database.url()
    outbox.add(1, 2)
    backdate(outbox, "at", "due")
    table = command(dsn)
    assert table.exit_code == command(dsn, "--max-age", "2h").exit_code == 0
    assert table.stdout.split()[:7] == ["ready", "waiting", "rejected", "age", "1", "1", "0"]
    late = command(dsn, "--max-age", "59m", "--json")
    assert late.exit_code == 1
    assert "check that `raftcoord worker` or `raftcoord tx recover` runs" in late.stderr
    assert HOUR <= json.loads(late.stdout)["age"] < 2 * HOUR


@on("postgres", "sqlite")
def test_check_fails_for_a_rejected_row(outbox: Outbox) -> None:
    sql.send(outbox.db, FORBIDDEN)
    outbox.db.commit()
    assert outbox.outcomes() == ["rejected"]
    assert command(outbox.database.url()).exit_code == 0
    check = command(outbox.database.url(), "--max-age", "1h")
    assert (check.exit_code, "1 rows are rejected" in check.stderr) == (1, True)


@pytest.mark.parametrize(
    ("dsn", "status", "text"),
    [
        ("sqlite:///{folder}/missing.db", 69, "does not exist"),
        ("host={folder} password=hunter2", 69, "cannot read the outbox"),
        ("mysql://app:hunter2@localhost", 64, "has no database name"),
    ],
)
def test_unusable_database_has_another_status_than_a_late_relay(
    tmp_path: Path, dsn: str, status: int, text: str
) -> None:
    done = command(dsn.format(folder=tmp_path), "--max-age", "1m")
    assert (done.exit_code, done.stdout) == (status, "")
    assert text in done.stderr
    assert "hunter2" not in done.stderr
    assert not list(tmp_path.iterdir())
