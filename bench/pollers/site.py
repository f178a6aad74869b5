"""The servers and the workers' processes, and what can be read of them from outside."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.errors import BenchError
from bench.pollers.job import RING, VARIABLE, Job, Load
from bench.systems.nodes import HOST, fetch_json, running
from bench.systems.raftcoord import Raftcoord
from bench.workers import postgres
from bench.workers.meter import processor_seconds
from cluster.environment import ROOT
from cluster.harness.child import Child, stop_all
from cluster.harness.nodes import RAFTCOORD
from cluster.harness.waiting import wait_for

_REQUESTS: Final = re.compile(r"^raftcoord_request_seconds_count\{(.*)\} (\S+)$", re.MULTILINE)


class Site:
    """Three nodes, PostgreSQL, and the workers of one load at a time.

    Args:
        db: a connection to the database, which commits each statement.

    Attributes:
        workers: those that are running, oldest first.
        log: the rounds of the current load.
    """

    def __init__(self, folder: Path, cluster: Raftcoord, url: str, db: Any, pid: int) -> None:
        self.workers: list[Child] = []
        self.log = folder / "rounds.log"
        self._folder = folder
        self._cluster = cluster
        self._url = url
        self._db = db
        self._server_pids = [pid, *(node.child.pid for node in cluster.nodes if node.child.pid)]
        self._numbers = count(1)

    @contextmanager
    def working(self, load: Load, workers: int) -> Iterator[None]:
        """Fill a new table, and run workers. The block begins when all are in the ring."""
        self._db.execute("drop schema if exists raftcoord cascade")
        self._db.execute("drop table if exists tenants")
        self._db.execute("create table tenants (id int primary key, position bigint default 0)")
        self._db.execute("insert into tenants select generate_series(1, %s::int)", [load.keys])
        self._db.execute("analyze tenants")
        self.log.write_bytes(b"")
        try:
            self.add_workers(load, workers)
            yield
            while self.workers:
                self.stop_oldest()
        finally:
            stop_all(self.workers)
            self.workers.clear()

    def add_workers(self, load: Load, number: int) -> None:
        """Start workers, and wait until they are active members."""
        job = msgspec.json.encode(Job(load, url=self._url, log=str(self.log))).decode()
        nodes = ",".join(f"{HOST}:{node.port}" for node in self._cluster.nodes)
        command = ["env", f"{VARIABLE}={job}", *RAFTCOORD, "worker", "--nodes", nodes]
        for _ in range(number):
            name = f"worker-{next(self._numbers)}"
            log = self._folder / f"{name}.log"
            self.workers.append(Child(name, [*command, "bench.pollers.program:pollers"], log, ROOT))
            self.workers[-1].start()
        states = ["active"] * len(self.workers)
        self.wait_for(lambda: [it["state"] for it in self._members()] == states, "the members")

    def stop_oldest(self) -> None:
        """Send SIGTERM to a worker, and wait for it. Raises BenchError unless it stops in order."""
        worker = self.workers[0]
        worker.request_exit()
        worker.wait(30)
        del self.workers[0]
        if worker.exit_code:
            raise BenchError(f"{worker.name} failed; its log ends with:\n{worker.log_tail()}")

    def wait_for(self, condition: Callable[[], bool], what: str) -> None:
        """Wait until a condition holds. Raises BenchError if a worker exits meanwhile."""

        def holds() -> bool:
            for worker in self.workers:
                if not worker.alive:
                    raise BenchError(worker.describe_exit())
            return condition()

        wait_for(holds, what)

    def _members(self) -> list[dict[str, Any]]:
        ring = fetch_json("GET", self._cluster.nodes[0].port, f"/v1/rings/{RING}")
        return [] if ring is None else list(ring["members"])

    def published_keys(self) -> list[int]:
        """Return the number of keys that each member last reported."""
        return [member["meta"]["poller"]["keys"] for member in self._members()]

    def requests(self) -> int:
        """Return the requests that the nodes have answered, except those for this figure."""
        total = 0.0
        for node in self._cluster.nodes:
            with closing(HTTPConnection(HOST, node.port, timeout=30)) as connection:
                connection.request("GET", "/metrics")
                found = _REQUESTS.findall(connection.getresponse().read().decode())
            total += sum(float(value) for labels, value in found if "/metrics" not in labels)
        if not total:
            raise BenchError("the nodes' metrics count no request")
        return int(total)

    def server_seconds(self) -> float:
        """Return the processor time of PostgreSQL and the nodes."""
        return processor_seconds(self._server_pids)

    def database_connections(self) -> int:
        """Return the connections of all workers to PostgreSQL."""
        query = "select count(*) - 1 from pg_stat_activity where backend_type = 'client backend'"
        return int(self._db.execute(query).fetchone()[0])


def threads_of(worker: Child) -> int:
    """Return the number of a process's threads."""
    return len(list(Path(f"/proc/{worker.pid}/task").iterdir()))


def sockets_of(worker: Child) -> int:
    """Return the number of a process's sockets, to the nodes and to the database."""
    sockets = 0
    for descriptor in Path(f"/proc/{worker.pid}/fd").iterdir():
        with suppress(OSError):  # it was closed meanwhile
            sockets += descriptor.readlink().name.startswith("socket:")
    return sockets


@contextmanager
def site_in(folder: Path) -> Iterator[Site]:
    """Run the servers, with their data below `folder`. Raises BenchError."""
    import psycopg

    cluster = Raftcoord(folder / "nodes")
    with postgres.serving(folder) as server, running([cluster]):
        url = f"{server.url.replace('+psycopg', '')}/postgres"
        with psycopg.connect(url, autocommit=True) as db:
            yield Site(folder, cluster, url, db, server.pid)
