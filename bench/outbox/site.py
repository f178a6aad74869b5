"""The servers, the workers' processes and the outbox, and what can be read of them from outside."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.errors import BenchError
from bench.outbox.program import checkout
from bench.outbox.provider import VARIABLE, Provider
from bench.systems.nodes import HOST, running
from bench.systems.raftcoord import Raftcoord
from bench.workers import postgres
from bench.workers.meter import processor_seconds
from cluster.environment import ROOT
from cluster.harness.child import Child, stop_all
from cluster.harness.nodes import RAFTCOORD
from cluster.harness.waiting import wait_for
from raftcoord.client import Client, extensions
from raftcoord.contrib import sql

WORKERS: Final = 3
RUN_WEIGHT: Final = 4_096
"""Bytes that an unfinished run takes in its saga's window, at least."""
_UNFINISHED: Final = re.compile(
    r'^raftcoord_transactions\{state="(?:open|committed|undoing)"\} (\S+)$', re.MULTILINE
)
_FREE: Final = re.compile(
    r'^raftcoord_memory_free_bytes\{feature="transactions"\} (\S+)$', re.MULTILINE
)
_TEMPLATE_ORDER: Final = 987_654_321_987_654_321
_KEEP_TEMPLATE: Final = """
create temporary table template as
select *, right(key, 36) as row_id, right(arguments ->> 'key', 32) as run_id from raftcoord.queue
"""
"""A row's key ends with a UUID, and its run's key with the digits of that UUID."""
_COPY_TEMPLATE: Final = """
insert into raftcoord.queue (key, name, kind, arguments)
select replace(key, row_id, new_id), name, kind,
    replace(replace(arguments::text, run_id, replace(new_id, '-', '')),
        %s::text, number::text)::json
from template, (
    select number, gen_random_uuid()::text as new_id from generate_series(%s::int, %s::int) number
) orders
"""


class Reading(NamedTuple):
    """The state of the cluster, as one node has it.

    Attributes:
        unfinished: runs.
        window: the runs of one saga that half of the transactions' free space admits, at most.
    """

    unfinished: int
    window: int


class Site:
    """Three nodes, PostgreSQL and three workers, each of which also relays the outbox.

    Args:
        db: a connection to the database, outside a transaction.
        database_pid: the id of its server's process.

    Attributes:
        orders: those added so far. They are numbered from 1.
    """

    def __init__(self, folder: Path, cluster: Raftcoord, db: Any, database_pid: int) -> None:
        self.provider = Provider(folder)
        self.nodes = [f"{HOST}:{node.port}" for node in cluster.nodes]
        self.workers: list[Child] = []
        self.orders = 0
        self._folder = folder
        self._cluster = cluster
        self._db = db
        self._database_pid = database_pid

    def set_budget(self, size: int) -> None:
        """Replace the default budget by so many bytes."""
        with Client(self.nodes) as client:
            extensions.request(client, "POST", "/v1/budget", {"memory": size})

    def make_template(self) -> None:
        """Keep a row that `sql.saga` has written, because copying it is much faster."""
        sql.setup(self._db)
        with self._db.transaction():
            sql.saga(self._db, checkout, meta={"order": _TEMPLATE_ORDER})
            self._db.execute(_KEEP_TEMPLATE)
            self._db.execute("delete from raftcoord.queue")

    def start_workers(self, url: str) -> None:
        """Start the workers, and wait until each has connected to the database at `url`."""
        for number in range(1, WORKERS + 1):
            name = f"worker-{number}"
            command = ["env", f"{VARIABLE}={self._folder}", *RAFTCOORD, "worker"]
            command += ["bench.outbox.program:checkout", "--nodes", ",".join(self.nodes)]
            command += ["--database", f"{url}?application_name={name}"]
            self.workers.append(Child(name, command, self._folder / f"{name}.log", ROOT))
            self.workers[-1].start()

        def have_connected() -> bool:
            self._require_processes()
            query = (
                "select count(distinct application_name) from pg_stat_activity"
                " where starts_with(application_name, 'worker-')"
            )
            return bool(self._db.execute(query).fetchone()[0] == WORKERS)

        wait_for(have_connected, "the workers' relays", interval=0.2)

    def add_orders(self, count: int) -> dict[str, float]:
        """Add rows to the outbox. Return `processor_seconds` as of just before their commit."""
        with self._db.transaction():
            first, last = self.orders + 1, self.orders + count
            self._db.execute(_COPY_TEMPLATE, [str(_TEMPLATE_ORDER), first, last])
            self.orders = last
            return self.processor_seconds()

    def is_outbox_empty(self) -> bool:
        """Return whether the relays have passed on all rows."""
        return not self._db.execute("select exists (select from raftcoord.queue)").fetchone()[0]

    def read(self) -> Reading:
        """Read the leader's metrics. Raises BenchError if a process has exited."""
        self._require_processes()
        with closing(HTTPConnection(HOST, self._cluster.settle().port, timeout=30)) as connection:
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read().decode()
        unfinished, free = _UNFINISHED.findall(metrics), _FREE.findall(metrics)
        if not (unfinished and free):
            raise BenchError("the leader's metrics lack the transactions or their free space")
        window = int(float(free[0])) // 2 // RUN_WEIGHT + 1
        return Reading(unfinished=int(sum(map(float, unfinished))), window=window)

    def _require_processes(self) -> None:
        for child in (*self.workers, *(node.child for node in self._cluster.nodes)):
            if not child.alive:
                raise BenchError(child.describe_exit())

    def processor_seconds(self) -> dict[str, float]:
        """Return the processor time so far, including that of the nodes' snapshot processes."""
        nodes = [node.child for node in self._cluster.nodes]
        return {
            "nodes": processor_seconds(child.pid for child in nodes if child.pid),
            "workers": processor_seconds(child.pid for child in self.workers if child.pid),
            "PostgreSQL": processor_seconds([self._database_pid]),
        }

    def term(self) -> int:
        """Return the cluster's term, which rises with each election."""
        return self._cluster.term()


@contextmanager
def site_in(folder: Path, budget: int = 0) -> Iterator[Site]:
    """Run all processes, with their data in `folder`. Raises BenchError.

    Args:
        budget: the cluster's memory budget in bytes; 0 for the default.
    """
    import psycopg

    with ExitStack() as stack:
        server = stack.enter_context(postgres.serving(folder))
        cluster = Raftcoord(folder / "nodes")
        stack.enter_context(running([cluster]))
        url = f"{server.url.replace('+psycopg', '')}/postgres"
        db = stack.enter_context(psycopg.connect(url, autocommit=True))
        site = Site(folder, cluster, db, server.pid)
        stack.callback(stop_all, site.workers)
        if budget:
            site.set_budget(budget)
        site.make_template()
        site.start_workers(url)
        yield site
