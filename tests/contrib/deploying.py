"""Runs a Django shop's sagas while its workers are deployed and its database restarts.

    python -m tests.contrib.deploying --runs 5000 --deployments 10

Orders reach two workers through the outbox. A deployment replaces both workers, one after the
other. All deployments fall into the first half of the runs, because a new process would hide a leak
or a broken pool. The last two workers then live through the database's restart and the second half.

A step takes only milliseconds. Every other stop, and the restart, is therefore aimed: a table lock
keeps the steps running until the next worker has started, or the database is down.
"""

from __future__ import annotations

import argparse
import os
import re
import signal
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from cluster.harness.child import Child, Helper
from cluster.harness.waiting import PATIENCE, wait_for
from raftcoord.client import Client
from raftcoord.contrib import sql
from tests.client.harness import listed_transactions
from tests.cluster.harness import real_cluster
from tests.contrib import packages, servers
from tests.contrib.django_shop import CUSTOMERS, ITEMS, POOL_SIZE, PRICE, REVENUE, refusing_step
from tests.project.constraints import all_pins, write_constraints
from tests.project.runner import ROOT

SHOP = "tests.contrib.django_shop"
WORKERS = 2
CONCURRENCY = 8
POLL = 0.1
PERIODS = 5
"""Parts of the second half. The first one, with the restart, is the warm-up."""
MAX_GROWTH = 2.0
"""MiB by which a process may grow after the warm-up."""
ENTRIES = {
    None: ["reserve", "charge", "ship"],
    "charge": ["reserve", "undo-reserve"],
    "ship": ["reserve", "charge", "undo-charge", "undo-reserve"],
}
"""The entries of an order, by the step that refuses it."""
STARTED, STOPPING = "the worker runs", "stopping; the running steps"
"""Parts of a worker's messages."""


class Usage(NamedTuple):
    """What a process uses. `memory` is resident MiB, and `files` includes all sockets."""

    memory: float
    connections: float
    files: float
    threads: float


def calls(log: str, event: str) -> Counter[tuple[str, str]]:
    """Count the orders and actions whose call "began", "ended" or "failed" in a worker's log."""
    return Counter(re.findall(rf"call {event} (\d+) (\S+)\n", log))


def running_calls(log: str) -> Counter[tuple[str, str]]:
    return calls(log, "began") - calls(log, "ended") - calls(log, "failed")


class Shop:
    """The database and the processes of the shop. `exits` ends them.

    Attributes:
        counts: what has happened so far.
    """

    def __init__(self, folder: Path, nodes: str, runs: int, backlog: int, exits: ExitStack) -> None:
        self._folder = folder
        self._nodes = nodes
        self._runs = runs
        self._backlog = backlog
        self._exits = exits
        self._placed = 0
        self._server = exits.enter_context(closing(servers.Server()))
        self._create_tables()
        self._web = self._start("web", f"{SHOP}.web", kind=Helper)
        recover = "tx", "recover", "--follow", "--dsn", self._server.dsn
        self._recovery = self._start("recovery", "raftcoord", *recover)
        self._stopped: list[Child] = []
        self._workers = [self._start_worker(number) for number in range(WORKERS)]
        self.counts: Counter[str] = Counter()

    def _create_tables(self) -> None:
        migration = self._start("migration", "django", "migrate", "--run-syncdb")
        migration.wait(PATIENCE)
        assert migration.exit_code == 0, migration.log_tail()
        self._server.do("insert into items select generate_series(0, %s), 0", ITEMS - 1)
        self._server.do("insert into accounts select generate_series(0, %s), 0", CUSTOMERS)
        with self._server.connect() as connection:
            sql.setup(connection)

    def _start(self, name: str, *words: str, kind: type[Child] = Child) -> Any:
        environment = os.environ | {
            "PYTHONPATH": f"{ROOT}{os.pathsep}{packages.folder()}",
            "DJANGO_SETTINGS_MODULE": f"{SHOP}.settings",
            "RAFTCOORD_NODES": self._nodes,
            "PGHOST": str(self._server.folder),
            "PGUSER": servers.USER,
            "PGAPPNAME": name,
        }
        log = self._folder / f"{name}.log"
        child = kind(name, [sys.executable, "-m", *words], log, ROOT, environment)
        child.start()
        self._exits.callback(child.wait, 0)
        return child

    def _start_worker(self, number: int) -> Child:
        options = f"--concurrency={CONCURRENCY}", f"--stop-timeout={2 * PATIENCE:g}s"
        words = "raftcoord", "worker", f"{SHOP}.sagas:fulfil", *options
        worker: Child = self._start(f"worker-{number}", *words)
        wait_for(lambda: STARTED in worker.log.read_text() or not worker.alive, "a worker's start")
        return worker

    def _finished(self) -> int:
        """Return the number of finished orders. Fail if a process has ended."""
        for child in self._web, self._recovery, *self._workers:
            assert child.alive, child.describe_exit()
        return self._server.do("select count(*) from orders where state <> 'placed'")[0][0]

    def _place(self, total: int) -> None:
        while self._placed < min(total, self._runs):
            self._placed += 1
            self._web.send(b"%d" % self._placed)

    def advance(self, total: int, on_progress: Callable[[], None] = lambda: None) -> None:
        """Keep up the backlog until this many orders have finished. Fail if they stall."""
        while (finished := self._finished()) < total:
            self._place(finished + self._backlog)
            wait_for(lambda n=finished: self._finished() > n, "another order", interval=POLL)
            on_progress()

    @contextmanager
    def _holding_steps(self, *workers: Child) -> Iterator[None]:
        """Block all steps, and enter once each of these workers has one that is blocked."""
        query = "select application_name from pg_stat_activity where wait_event = 'relation'"
        names = {(worker.name,) for worker in workers}
        with closing(self._server.connect()) as connection:
            connection.execute("lock table entries in share mode")
            # More runs than the other workers can take.
            self._place(self._finished() + WORKERS * CONCURRENCY)
            wait_for(lambda: names <= set(self._server.do(query)), "blocked steps", interval=POLL)
            yield

    def replace_worker(self, *, is_aimed: bool) -> None:
        """Send SIGTERM to the oldest worker, start another one, and check the stop."""
        old = self._workers[0]
        with ExitStack() as held:
            if is_aimed:
                held.enter_context(self._holding_steps(old))
            old.request_exit()
            wait_for(lambda: STOPPING in old.log.read_text(), "the worker to notice SIGTERM")
            self._stopped.append(self._workers.pop(0))
            self._workers.append(self._start_worker(len(self._stopped) + WORKERS - 1))
        self._check_stop(old)
        log = old.log.read_text()
        assert "Traceback" not in log, log[-4_000:]

    def _check_stop(self, worker: Child) -> None:
        worker.wait(PATIENCE)
        assert worker.exit_code == 0, worker.describe_exit()
        log = worker.log.read_text()
        assert not running_calls(log), f"{worker.name} interrupted {running_calls(log)}"
        before, _, after = log.partition(STOPPING)
        # A call may begin just after the message, if its thread has already passed the check.
        further = re.search(r"call ended (\d+) .*call began \1 ", after, re.DOTALL)
        assert not further, f"{worker.name} continued order {further[1]} after SIGTERM"
        self.counts["orderly stops"] += 1
        self.counts["stops that met a call"] += bool(running_calls(before))
        self.counts["calls that ended after SIGTERM"] += calls(after, "ended").total()

    def restart_database(self) -> None:
        """Restart the database, and wait until each worker has logged a failed step."""
        with self._holding_steps(*self._workers):
            self._server.restart()
        # A worker grows by almost 2 MiB with its first errors, which must not count as a leak.
        for worker in self._workers:
            wait_for(lambda log=worker.log: "Traceback" in log.read_text(), "a failed step")

    def measure(self, total: int) -> dict[str, Usage]:
        """Advance to this many orders. Return each process's median usage meanwhile, by name."""
        samples = defaultdict(list)

        def sample() -> None:
            query = "select application_name, count(*) from pg_stat_activity group by 1"
            connections = dict(self._server.do(query))
            for child in *self._workers, self._recovery:
                usage = Usage(
                    memory=child.resident(),
                    connections=connections.get(child.name, 0),
                    files=len(os.listdir(f"/proc/{child.pid}/fd")),
                    threads=len(os.listdir(f"/proc/{child.pid}/task")),
                )
                samples[child.name].append(usage)

        sample()
        self.advance(total, sample)
        return {
            name: Usage(*map(median, zip(*rows, strict=True))) for name, rows in samples.items()
        }

    def check(self) -> None:
        """Wait for the last acknowledgements, stop the workers, and check the runs and books."""
        with Client(self._nodes) as client:
            for state in "open", "undoing", "committed":
                query = f"?state={state}"
                wait_for(lambda q=query: not listed_transactions(client, q), f"no {state} run")
        wait_for(lambda: not self._server.do("select from raftcoord.queue"), "an empty outbox")
        for worker in self._workers:
            worker.request_exit()
            self._check_stop(worker)
        self._check_calls()
        self._check_books()

    def _check_calls(self) -> None:
        logs = "".join(worker.log.read_text() for worker in (*self._stopped, *self._workers))
        ended = calls(logs, "ended")
        repeated = [call for call, times in ended.items() if times > 1]
        assert not repeated, f"called again after they had succeeded: {repeated}"
        self.counts["calls"] = ended.total()
        self.counts["calls that the restart failed"] = calls(logs, "failed").total()

    def _check_books(self) -> None:
        query = "select order_id, array_agg(action order by id) from entries group by 1"
        entries = dict(self._server.do(query))
        orders = self._server.do("select id, item_id, customer_id, quantity, state from orders")
        assert sorted(number for number, *_ in orders) == list(range(1, self._runs + 1))
        stock = dict.fromkeys(range(ITEMS), 0)
        balances = dict.fromkeys(range(CUSTOMERS + 1), 0)
        for number, item, customer, quantity, state in orders:
            refusing = refusing_step(number)
            assert state == ("cancelled" if refusing else "shipped"), f"order {number} is {state}"
            # In any order, because an undo may overtake one that the restart has failed.
            assert sorted(entries[number]) == sorted(ENTRIES[refusing]), (number, entries[number])
            self.counts[state] += 1
            if state == "shipped":
                stock[item] -= quantity
                balances[customer] -= quantity * PRICE
                balances[REVENUE] += quantity * PRICE
        assert dict(self._server.do("select id, stock from items")) == stock
        assert dict(self._server.do("select id, balance from accounts")) == balances


def check_flat(periods: list[dict[str, Usage]]) -> None:
    """Fail if a process uses more at the end than after the warm-up, beyond its varying load."""
    for name, early in periods[1].items():
        late = periods[-1][name]
        text = f"{name} grew from {early} to {late}"
        assert late.memory <= early.memory + MAX_GROWTH, text
        assert late.connections <= POOL_SIZE, text
        assert late.files <= early.files + POOL_SIZE + CONCURRENCY, text
        assert late.threads <= early.threads + 2 * CONCURRENCY, text  # some are just ending


def run(folder: Path, *, runs: int, deployments: int, backlog: int) -> Counter[str]:
    """Run the shop, print its usage, check the result, and return `Shop.counts`."""
    for module in "django", "psycopg_pool":
        packages.load(module)
    with real_cluster(folder) as cluster, ExitStack() as exits:
        nodes = ",".join(f"127.0.0.1:{cluster.port + number}" for number in range(3))
        shop = Shop(folder, nodes, runs, backlog, exits)
        half = runs // 2
        for deployment in range(deployments):
            shop.advance(half * (deployment + 1) // (deployments + 1))
            for number in range(WORKERS):
                shop.replace_worker(is_aimed=(deployment + number) % 2 == 0)
        shop.advance(half)
        shop.restart_database()
        periods = []
        for period in range(1, PERIODS + 1):
            total = half + (runs - half) * period // PERIODS
            periods.append(shop.measure(total))
            for name, (memory, connections, files, threads) in periods[-1].items():
                print(
                    f"up to run {total}: {name} {memory:.1f} MiB, {connections:g} database"
                    f" connections, {files:g} files, {threads:g} threads"
                )
        shop.check()
        check_flat(periods)
        return shop.counts


def main() -> None:
    """Run once, and print the counts. A violation ends the program with its assertion."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--runs", type=int, default=5_000)
    parser.add_argument("--deployments", type=int, default=10)
    parser.add_argument("--backlog", type=int, default=200, help="unfinished orders, at most")
    options = parser.parse_args()
    if options.runs < 2 * (options.backlog + WORKERS * CONCURRENCY * (options.deployments + 1)):
        parser.error("too few orders would be left for the restart: raise --runs")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are ended too
    start = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="deploying-") as folder:
        os.environ.setdefault("PIP_CONSTRAINT", write_constraints(Path(folder), all_pins()))
        counts = run(Path(folder), **vars(options))
    for name, number in counts.items():
        print(f"{name}: {number}")
    seconds = time.monotonic() - start
    print(f"passed in {seconds:.0f} s: the books balance, nothing leaks, no stop interrupts a step")


if __name__ == "__main__":
    main()
