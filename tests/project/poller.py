"""A poller that moves a cursor for each tenant, in `raftcoord worker` under `local chaos`.

This runs it with all faults, once with and once without its fence for each seed. The exit status is
0 if every fenced run passed, and every other run polled a position twice:

    .venv/bin/python -m tests.project.poller 1 2 3
"""

from __future__ import annotations

import argparse
import os
import re
import signal
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from tests.contrib.harness import servers
from tests.project.runner import ROOT

POLLED_TWICE = re.compile(r"^positions polled twice: [1-9]", re.M)
TABLES = """
create table tenants as select generate_series(1, 12) as id, 0 as position;
create table polls (tenant int, position int, token bigint)
"""
# `freeze-holder` stops a member at a random moment. With these pauses, most of its keys are then
# between their read and their write, and some have their token, but have not yet fenced.
PROGRAM = """
import os
import time
from contextlib import contextmanager

import psycopg

from raftcoord import Poller
from raftcoord.contrib import sql


@contextmanager
def slow_start(tenant):
    time.sleep(0.1)
    yield


database = sql.Database(lambda: psycopg.connect(os.environ["DSN"]))
pollers = Poller("tenants", pause=0, ttl=2, timeout=6, around=slow_start, db=database)


@pollers.keys
def tenants(db):
    return [id for (id,) in db.execute("select id from tenants")]


@pollers.poll
def poll(tenant, db):
    (position,) = db.execute("select position from tenants where id = %s", [tenant.key]).fetchone()
    time.sleep(0.3)
    db.execute("update tenants set position = %s where id = %s", [position + 1, tenant.key])
    db.execute("insert into polls values (%s, %s, %s)", [tenant.key, position, tenant.token])
"""
WITHOUT_FENCE = """
from unittest.mock import patch

from raftcoord.contrib.sql.rounds import polled


def without_fence(db, fences, timeout, writes):
    return polled(db, [], timeout, writes=writes)


patch("raftcoord.contrib.sql.database.polled", without_fence).start()
patch("raftcoord.contrib.sql.database.reject_if_lost").start()
"""
CHECK = '''
import os
import sys

import psycopg

FAULTS = {
    "positions polled twice": "select count(*) - count(distinct (tenant, position)) from polls",
    "cursors that differ from their polls": """select count(*) from tenants
        where position <> (select count(*) from polls where tenant = id)""",
    "polls after those of a later owner": """select count(*) from (
        select token < lag(token) over (partition by tenant order by position) as is_late
        from polls) as each where is_late""",
    "tenants never polled": "select count(*) from tenants where position = 0",
}
with psycopg.connect(os.environ["DSN"]) as db:
    counts = {name: db.execute(query).fetchone()[0] for name, query in FAULTS.items()}
    print("polls:", db.execute("select count(*) from polls").fetchone()[0])
for name, count in counts.items():
    print(f"{name}: {count}")
sys.exit(any(counts.values()))
'''


def run_chaos(*options: str, is_fenced: bool) -> tuple[int, str]:
    """Return the exit status and the output of `local chaos`, on a new database."""
    raftcoord = sys.executable, "-m", "raftcoord"
    command = [
        *(*raftcoord, "local", "chaos", *options, "--check", f"{sys.executable} check.py"),
        *("--", *raftcoord, "worker", "app:pollers"),
    ]
    with closing(servers.Server()) as server, tempfile.TemporaryDirectory() as folder:
        server.do(TABLES)
        Path(folder, "app.py").write_text(PROGRAM if is_fenced else PROGRAM + WITHOUT_FENCE)
        Path(folder, "check.py").write_text(CHECK)
        with subprocess.Popen(
            command,
            cwd=folder,
            env=os.environ | {"DSN": server.dsn, "PYTHONPATH": str(ROOT)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            try:
                output, _ = process.communicate(timeout=300)
            finally:
                process.send_signal(signal.SIGTERM)  # it then stops its nodes and copies
    return process.returncode, output


def main(seeds: list[int], seconds: int) -> int:
    verdicts = {}
    for seed in seeds:
        options = "--seed", str(seed), "--seconds", str(seconds)
        status, output = run_chaos(*options, is_fenced=True)
        print(output, flush=True)
        verdicts[f"seed {seed}: passes with its fence"] = status == 0
        status, output = run_chaos(*options, is_fenced=False)
        print(output, flush=True)
        has_failed = status == 1 and POLLED_TWICE.search(output) is not None
        verdicts[f"seed {seed}: fails without its fence"] = has_failed
    for claim, holds in verdicts.items():
        print(f"{claim}: {'yes' if holds else 'NO'}")
    return 0 if all(verdicts.values()) else 1


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Run a poller under `local chaos`.")
    parser.add_argument("--seconds", type=int, default=60, help="length of each run; default: 60")
    parser.add_argument("seeds", nargs="*", type=int, default=[1])
    arguments = parser.parse_args()
    sys.exit(main(arguments.seeds, arguments.seconds))
