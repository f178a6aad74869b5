"""The processor time of a transfer between two PostgreSQL databases, with and without a key."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from bench.errors import BenchError
from bench.folders import data_folder
from bench.report.results import OURS, Figure, Part, PartTable, Sample, Scope
from bench.report.tables import compare, number
from bench.systems.nodes import HOST, running
from bench.systems.raftcoord import Raftcoord
from bench.workers import postgres
from bench.workers.meter import processor_seconds
from raftcoord.client import Client
from raftcoord.contrib import sql

SIZES: Final[dict[Scope, tuple[int, int]]] = {
    "full": (15, 200),
    "manual": (9, 150),
    "tiny": (2, 5),
}
"""The rounds, and the transfers of each case in a round."""
PLAIN, KEYED, WITH_RESULT = CASES = "without a key", "with a key", "with a key and a result"

Samples = dict[str, list[Sample]]
"""Milliseconds of the client and all servers for one transfer, by case."""


def _transfer(client: Client, databases: dict[str, Any], case: str) -> None:
    key, request = (None, None) if case == PLAIN else (uuid.uuid4(), {"amount": 1})
    with sql.transaction(client, databases, key=key, request=request) as begun:
        for db, change in zip(databases.values(), (-1, 1), strict=True):
            db.execute("update accounts set balance = balance + %s", [change])
        if case == WITH_RESULT:
            begun.result = {"receipt": begun.id}


def measure(data: Path, *, rounds: int, transfers: int, anywhere: bool = False) -> Samples:
    """Let the cases take turns on one client. Raises BenchError, also for a wrong balance."""
    import psycopg

    with ExitStack() as stack:
        folder = stack.enter_context(data_folder(data, anywhere=anywhere))
        server = stack.enter_context(postgres.serving(folder, "max_prepared_transactions=2"))
        cluster = Raftcoord(folder / "nodes")
        stack.enter_context(running([cluster]))
        client = stack.enter_context(Client([f"{HOST}:{node.port}" for node in cluster.nodes]))
        url = server.url.replace("+psycopg", "")
        databases = {}
        for name in "east", "west":
            with psycopg.connect(f"{url}/postgres", autocommit=True) as admin:
                admin.execute(f"create database {name}")
            databases[name] = stack.enter_context(psycopg.connect(f"{url}/{name}", autocommit=True))
            databases[name].execute("create table accounts as select 0 as balance")
        pids = [server.pid, *(node.child.pid for node in cluster.nodes if node.child.pid)]
        _transfer(client, databases, KEYED)  # creates the tables
        samples: Samples = {case: [] for case in CASES}
        for _ in range(rounds):
            for case in CASES:
                before = time.process_time() + processor_seconds(pids)
                for _ in range(transfers):
                    _transfer(client, databases, case)
                seconds = time.process_time() + processor_seconds(pids) - before
                samples[case].append(Sample(1_000 * seconds / transfers))
        moved = 1 + rounds * len(CASES) * transfers
        query = "select balance from accounts"
        balances = [db.execute(query).fetchall()[0][0] for db in databases.values()]
        if balances != [-moved, moved]:
            raise BenchError(f"{moved} transfers of 1 left the balances {balances}")
    return samples


def run(scope: Scope, data: Path, say: Callable[[str], None]) -> Part:
    """Measure each case. Raises BenchError."""
    rounds, transfers = SIZES[scope]
    say(f"transfers: {rounds} rounds")
    samples = measure(data, rounds=rounds, transfers=transfers)
    figures = {case: Figure("transfers", case, OURS, "", False, samples[case]) for case in CASES}
    rows = [[PLAIN, number(figures[PLAIN].value), "", ""]]
    for case in KEYED, WITH_RESULT:
        found = compare(figures[case], figures[PLAIN])
        rows.append([case, number(figures[case].value), found.ratio, found.range])
    heads = ["transfer", "CPU ms", "ratio", "range"]
    return Part([PartTable("a transfer between two databases", heads, rows, words=1)], checks={})
