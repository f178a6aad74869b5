"""`raftcoord local chaos` passes a program only if it fences its reads and its writes.

CHAOS_SEEDS="1 2 3 4 5" runs more seeds than the first.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.cluster.harness import Screen
from tests.contrib.harness.servers import Server

WORKER = """
import contextlib, sys, time
import psycopg
from raftcoord.client import Client, RaftcoordError
from raftcoord.contrib import sql

dsn, form = sys.argv[1:]
connection = psycopg.connect(dsn, autocommit=True)

def execute(statement, *values, fenced):
    with connection.transaction():
        if fenced:
            # With the grant itself, the fence would also reject a loss that the client knows of.
            sql.fence(connection, name=grant.name, token=grant.token, kind="lock")
        return connection.execute(statement, values).fetchone()[0]

with Client() as client:
    while True:
        with contextlib.suppress(RaftcoordError), client.lock(form, ttl=2) as grant:
            value = execute(f"select value from {form}", fenced=form == "fenced")
            time.sleep(0.5)
            write = f"update {form} set value = %s, writes = writes + 1 returning 1"
            execute(write, value + 1, fenced=form != "unchecked")
"""
CHECK = """
import sys, psycopg
dsn, form = sys.argv[1:]
value, writes = psycopg.connect(dsn).execute(f"select value, writes from {form}").fetchone()
print(f"lost {writes - value} of {writes} updates")
sys.exit(value != writes)
"""
STATUSES = {"unchecked": 1, "checked_at_write": 1, "fenced": 0}


@pytest.fixture
def server() -> Iterator[Server]:
    made = Server()
    yield made
    made.close()


@pytest.mark.parametrize("seed", os.environ.get("CHAOS_SEEDS", "1").split())
def test_only_the_fenced_form_passes(server: Server, seed: str) -> None:
    options = [f"--seed={seed}", "--seconds=30", "--faults=freeze-holder", "--copies=2"]
    with ExitStack() as stack:
        screens = {}
        for form in STATUSES:
            server.do(f"create table {form} as select 0 as value, 0 as writes")
            check, worker = ([sys.executable, "-c", x, server.dsn, form] for x in (CHECK, WORKER))
            words = ["local", "chaos", *options, "--check", shlex.join(check), "--", *worker]
            screens[form] = Screen("raftcoord", *words)
            stack.callback(screens[form].end)
            stack.callback(screens[form].process.terminate)
        for form, screen in screens.items():
            assert screen.end(240) == STATUSES[form], screen.text
            [(value, writes)] = server.do(f"select value, writes from {form}")
            assert 0 < value <= writes
            assert (value == writes) == (form == "fenced")
            print(form, *screen.text.splitlines()[-3:], sep="\n")
