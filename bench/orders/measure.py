"""The servers and the rounds.

Each system has its own database on one server. An order begins with the transaction that inserts
it and starts its run, and ends with the commit of its last step. A worker lives only for one
sample, because it would poll its database during the other system's turn.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from sqlalchemy import Connection, create_engine

from bench.errors import BenchError
from bench.folders import data_folder
from bench.orders import ours, shop, theirs
from bench.report.results import OURS, Sample
from bench.systems.nodes import HOST, running
from bench.systems.raftcoord import Raftcoord
from bench.workers import postgres
from bench.workers.measure import DBOS
from bench.workers.meter import CONCURRENCY, STEPS, processor_seconds
from cluster.environment import ROOT
from cluster.harness.child import Child
from cluster.harness.nodes import RAFTCOORD

PAUSE_PER_ORDER: Final = 0.002
MAX_PAUSE: Final = 0.05
"""Seconds between two looks at the orders. Few looks cost little, but the last must be prompt."""
SETTLE: Final = 0.5
"""Seconds in which a worker records the end of its last runs, so that the next has none to take."""


class Load(NamedTuple):
    """A case: batches of orders, each of which is placed when the one before it has ended."""

    label: str
    saga: str
    at_once: int
    batches: int


Samples = dict[tuple[Load, str], list[Sample]]
"""Orders per second, with the processor time of all processes, by case and system."""


@dataclass
class _Side:
    """One system's shop.

    Attributes:
        command: returns the command of a saga's worker.
        servers: ids of the servers' processes.
        placed: number of orders so far.
    """

    system: str
    db: Connection
    web_server: shop.WebServer
    command: Callable[[str], list[str]]
    servers: list[int]
    log: Path
    placed: int = 0

    def sample(self, load: Load) -> Sample:
        """Measure a case with a new worker. Raises BenchError."""
        variable = f"{shop.VARIABLE}={self.db.engine.url}"
        command = ["env", variable, *self.command(load.saga)]
        worker = Child(f"the worker of {self.system}", command, self.log, ROOT)
        worker.start()
        try:
            self._serve(load.saga, min(load.at_once, 2 * CONCURRENCY), worker)  # opens the pools
            before = self._processor_seconds(worker)
            begun = time.monotonic()
            for _ in range(load.batches):
                self._serve(load.saga, load.at_once, worker)
            seconds = time.monotonic() - begun
            spent = self._processor_seconds(worker) - before
            time.sleep(SETTLE)
        finally:
            worker.stop()
        with self.db.begin():
            if wrong := self.db.scalar(shop.WRONG, {"steps": len(STEPS)}):
                raise BenchError(f"{self.system} has not done each step of {wrong} orders once")
        orders = load.at_once * load.batches
        return Sample(orders / seconds, cpu=1e6 * spent / orders)

    def _processor_seconds(self, worker: Child) -> float:
        return time.process_time() + worker.cpu_seconds() + processor_seconds(self.servers)

    def _serve(self, saga: str, count: int, worker: Child) -> None:
        """Place orders, pay for them once all wait, and return when all have ended."""
        orders = range(self.placed, self.placed + count)
        self.placed += count
        for order in orders:
            with self.db.begin():
                self.db.execute(shop.PLACE, {"id": order})
                self.web_server.start(self.db, saga, order)
        if saga == shop.CHECKOUT:
            self._await_steps(len(STEPS) - 1, orders, worker)
            for order in orders:
                with self.db.begin():
                    self.web_server.signal(self.db, order)
        self._await_steps(len(STEPS), orders, worker)

    def _await_steps(self, steps: int, orders: range, worker: Child) -> None:
        deadline = time.monotonic() + shop.TIMEOUT
        while True:
            with self.db.begin():
                left = self.db.scalar(shop.BEHIND, {"first": orders.start, "steps": steps})
            if not left:
                return
            if not worker.alive or time.monotonic() > deadline:
                text = f"{worker.name} has left {left} orders unfinished; its log ends with:"
                raise BenchError(f"{text}\n{worker.log_tail()}")
            time.sleep(min(left * PAUSE_PER_ORDER, MAX_PAUSE))


@contextmanager
def _sides(folder: Path, *, with_dbos: bool) -> Iterator[list[_Side]]:
    """Run the servers, and yield the shops."""

    def connect(database: str, isolation_level: str = "READ COMMITTED") -> Connection:
        engine = create_engine(f"{server.url}/{database}", isolation_level=isolation_level)
        stack.callback(engine.dispose)
        return stack.enter_context(engine.connect())

    def new_shop(database: str) -> Connection:
        administrator.exec_driver_sql(f"create database {database}")
        db = connect(database)
        with db.begin():
            db.execute(shop.CREATE)
        return db

    def our_worker(saga: str) -> list[str]:
        nodes = ",".join(f"{HOST}:{node.port}" for node in cluster.nodes)
        options = "--nodes", nodes, "--concurrency", str(CONCURRENCY)
        return [*RAFTCOORD, "worker", *options, f"{ours.__name__}:{saga}"]

    def their_worker(saga: str) -> list[str]:
        return [sys.executable, "-m", theirs.__name__, saga]

    with ExitStack() as stack:
        server = stack.enter_context(postgres.serving(folder))
        administrator = connect("postgres", "AUTOCOMMIT")
        cluster = Raftcoord(folder / "nodes")
        stack.enter_context(running([cluster]))
        pids = [server.pid, *(node.child.pid for node in cluster.nodes if node.child.pid)]
        log = folder / "worker.log"
        sides = [_Side(OURS, new_shop("ours"), ours.Outbox(), our_worker, pids, log)]
        if with_dbos:
            db = new_shop("theirs")
            queues = stack.enter_context(closing(theirs.Queues(str(db.engine.url))))
            sides.append(_Side(DBOS, db, queues, their_worker, [server.pid], log))
        yield sides


def measure(
    loads: Sequence[Load],
    data: Path,
    say: Callable[[str], None],
    *,
    rounds: int,
    with_dbos: bool,
    anywhere: bool = False,
) -> Samples:
    """Let the systems take turns. Raises BenchError, also if a step is lost or repeated.

    Args:
        anywhere: as for `data_folder`.
    """
    samples: Samples = {}
    with data_folder(data, anywhere) as folder, _sides(folder, with_dbos=with_dbos) as sides:
        for number in range(rounds):
            say(f"orders: round {number + 1} of {rounds}")
            for load in loads:
                for side in reversed(sides) if number % 2 else sides:
                    samples.setdefault((load, side.system), []).append(side.sample(load))
    return samples
