"""`tx recover` and `tx backlog` with more than one `--dsn`."""

import json
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
from click.testing import CliRunner

from raftcoord.cli import main
from raftcoord.client import Saga
from raftcoord.contrib import sql
from raftcoord.testing.plugin import raftcoord_client, raftcoord_cluster
from tests.project.runner import ROOT

__all__ = ["raftcoord_client", "raftcoord_cluster"]
ORDER = Saga("order")
ORDER.step(print, name="first")


@pytest.fixture
def database(tmp_path):
    """Provide a function that adds runs to a database's outbox, and returns its option."""

    def database(name, *keys, meta=None):
        with closing(sqlite3.connect(tmp_path / name)) as db:
            sql.setup(db)
            for key in keys:
                sql.saga(db, ORDER, key=key, meta=meta)
            db.commit()
        return f"--dsn=sqlite:///{tmp_path / name}"

    return database


@pytest.fixture
def recover(raftcoord_cluster):
    def recover(*words):
        words = "tx", "recover", "--nodes", raftcoord_cluster.address, *words
        return CliRunner().invoke(main, words, catch_exceptions=False)

    return recover


def outcomes(done):
    return sorted((part["dsn"], part["outcome"]) for part in json.loads(done.stdout))


def test_each_database_is_served_and_a_duplicate_needs_no_help(database, recover):
    done = recover(database("a", "1", "1"), database("b", "2"), database("c"), "--json")
    assert (done.exit_code, outcomes(done)) == (0, [(1, "duplicate"), (1, "sent"), (2, "sent")])


@pytest.mark.parametrize("keys", [(), ("1",)])
def test_only_several_databases_get_the_column(database, recover, keys):
    titles = ["gid", "transaction", "participant", "outcome"]
    for others, last in ((), []), ((database("a"),), []), ((database("b"),), ["dsn"]):
        header, *rows = recover(database("a", *keys), *others).stdout.splitlines()
        assert (header.split(), len(rows)) == (titles + last, len(keys))


def test_the_status_is_the_highest_of_any_database(database, recover, tmp_path, raftcoord_client):
    ORDER.start(raftcoord_client, key="1")
    rejecting = database("a", "1", meta={"other": "data"})
    assert recover(rejecting, database("b")).exit_code == 1
    done = recover(f"--dsn=sqlite:///{tmp_path}/missing", rejecting, database("b", "2"), "--json")
    assert (done.exit_code, outcomes(done)) == (69, [(2, "rejected"), (3, "sent")])
    assert "--dsn 1: recovery failed" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("mode", [(), ("--every", "1"), ("--follow",)])
def test_a_hanging_database_holds_up_no_other(database, tmp_path, raftcoord_cluster, mode):
    dsns = f"{database('a', '1')}?timeout=3600", database("b", "2")
    command = sys.executable, "-m", "raftcoord", "tx", "recover", *dsns, *mode
    with closing(sqlite3.connect(tmp_path / "a")) as writer:
        writer.execute("begin exclusive")
        with subprocess.Popen(
            [*command, "--nodes", raftcoord_cluster.address], cwd=ROOT, stdout=subprocess.PIPE
        ) as process:
            try:
                for position in b"2", b"1":
                    _, row = process.stdout.readline(), process.stdout.readline()
                    assert row.split()[-2:] == [b"sent", position]
                    writer.rollback()
            finally:
                process.kill()


def test_backlog_says_that_it_reads_only_the_last(database):
    done = CliRunner().invoke(main, ["tx", "backlog", database("a"), database("b", "1"), "--json"])
    assert (done.exit_code, json.loads(done.stdout)["ready"]) == (0, 1)
    assert "only the last --dsn" in done.stderr
