"""Runs a Django shop's sagas while its workers are deployed and killed, and its database restarts.

    python -m tests.contrib.faults.deploying --runs 2000 --deployments 2 --kills 10

Each order must end shipped and charged once, or cancelled with its reason and not charged. Its
number determines its fate; see `django_shop.kind_of`. Only two `raftcoord worker`s run beside the
web server and the payment provider.

A deployment replaces a worker, the web server, and then the other worker. The first one adds a
hook, so a worker meets runs with a hook that it lacks. All deployments and kills fall into the
first half of the runs, because a new process would hide a leak or a broken pool. The last two
workers then live through the database's restart and the second half.

A step takes only milliseconds. Every other stop, each kill and the restart are therefore aimed: a
table lock keeps the steps running, or the provider withholds its responses after it has charged.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import signal
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import permutations
from operator import itemgetter
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple, Protocol

from cluster.harness.child import Child, Helper
from cluster.harness.waiting import PATIENCE, wait_for
from raftcoord.client import Client, extensions
from raftcoord.contrib import sql
from tests.client.harness import listed_transactions
from tests.cluster.harness import LocalCluster, real_cluster
from tests.contrib.faults.django_shop import PARTS, POOL_SIZE, SOLD_OUT_PART, kind_of
from tests.contrib.harness import packages, servers
from tests.project.constraints import all_pins, write_constraints
from tests.project.runner import ROOT

SHOP = "tests.contrib.faults.django_shop"
WORKERS = 2
CONCURRENCY = 8
POLL = 0.1
PERIODS = 5
"""Parts of the second half. The first one, with the restart, is the warm-up."""
MAX_GROWTH = 2.0
"""MiB by which a process may grow after the warm-up."""
REASONS = {
    "declined": "declined",
    "sold out": "sold out",
    "silent": "attempts",
    "hanging": "timeout",
}
"""The reason with which each kind of order is cancelled. All other kinds are shipped."""
IN_DATABASE = {"reserve", "undo-reserve", "ship", "cancel"}
"""The functions that use only the database, except the hook that release 2 adds."""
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


def database_failures(log: str) -> list[tuple[str, str]]:
    """Return the failed calls with `db=`, except those that their run's timeout may have ended."""
    return [
        (order, action)
        for order, action in calls(log, "failed")
        if action in IN_DATABASE and kind_of(int(order)) != "hanging"
    ]


def running_calls(log: str) -> Counter[tuple[str, str]]:
    return calls(log, "began") - calls(log, "ended") - calls(log, "failed")


class Shop:
    """The database and the processes of the shop. `exits` ends them.

    Args:
        build: the folder with the raftcoord package that its processes import at first.

    Attributes:
        counts: what has happened so far.
    """

    def __init__(
        self,
        cluster: LocalCluster,
        exits: ExitStack,
        *,
        runs: int,
        backlog: int,
        build: Path = ROOT,
    ) -> None:
        for module in "django", "psycopg_pool":
            packages.load(module)
        self._folder = cluster.folder.parent
        self._nodes = ",".join(f"127.0.0.1:{cluster.port + number}" for number in range(3))
        self._runs = runs
        self._backlog = backlog
        self._exits = exits
        self._placed = 0
        self._release = 1
        self._build = build
        self._payments = ""
        self._client = exits.enter_context(Client(self._nodes))
        self._server = exits.enter_context(closing(servers.Server()))
        self._create_tables()
        self._provider = self._start("provider", f"{SHOP}.provider", kind=Helper)
        self._payments = self._provider.receive().decode().strip()
        self._web = self._start(f"web-{self._release}", f"{SHOP}.web", kind=Helper)
        self._stopped: list[Child] = []
        self._killed: list[Child] = []
        self._workers: list[Child] = []
        for _ in range(WORKERS):
            self._add_worker()
        self.counts: Counter[str] = Counter()

    def _create_tables(self) -> None:
        migration = self._start("migration", "django", "migrate", "--run-syncdb")
        migration.wait(PATIENCE)
        assert migration.exit_code == 0, migration.log_tail()
        for part, pieces in self._first_stock().items():
            self._server.do("insert into parts values (%s, %s)", part, pieces)
        with self._server.connect() as connection:
            sql.setup(connection)

    def _first_stock(self) -> dict[int, int]:
        return dict.fromkeys(range(PARTS), self._runs) | {SOLD_OUT_PART: 0}

    def _start(self, name: str, *words: str, kind: type[Child] = Child) -> Any:
        environment = os.environ | {
            "PYTHONPATH": os.pathsep.join(map(str, (self._build, ROOT, packages.folder()))),
            "BUILD": str(self._build),
            "DJANGO_SETTINGS_MODULE": f"{SHOP}.settings",
            "RAFTCOORD_NODES": self._nodes,
            "PGHOST": str(self._server.folder),
            "PGUSER": servers.USER,
            "PGAPPNAME": name,
            "RAFTCOORD_CLIENT_NAME": name,
            "PAYMENTS": self._payments,
            "RELEASE": str(self._release),
            "no_proxy": "127.0.0.1",
        }
        log = self._folder / f"{name}.log"
        child = kind(name, [sys.executable, "-P", "-m", *words], log, ROOT, environment)
        child.start()
        self._exits.callback(child.wait, 0)
        return child

    def _add_worker(self) -> None:
        number = len(self._workers) + len(self._stopped) + len(self._killed)
        options = f"--concurrency={CONCURRENCY}", f"--stop-timeout={2 * PATIENCE:g}s"
        words = "raftcoord", "worker", f"{SHOP}.sagas:checkout", *options
        worker: Child = self._start(f"worker-{number}", *words)
        wait_for(lambda: STARTED in worker.log.read_text() or not worker.alive, "a worker's start")
        self._workers.append(worker)

    def _finished(self) -> int:
        """Return the number of finished orders. Fail if a process has ended."""
        for child in self._web, self._provider, *self._workers:
            assert child.alive, child.describe_exit()
        query = "select count(*) from orders where state in ('shipped', 'cancelled')"
        return self._server.do(query)[0][0]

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
            self._occupy_workers()
            wait_for(lambda: names <= set(self._server.do(query)), "blocked steps", interval=POLL)
            yield

    @contextmanager
    def _holding_payments(self, worker: Child) -> Iterator[None]:
        """Let the provider charge without responding, and enter once the worker waits for it."""
        self._ask_provider("hold")
        self._occupy_workers()

        def is_waiting() -> bool:
            running = running_calls(worker.log.read_text())
            return any((str(order), "charge") in running for order in self._ask_provider("held"))

        wait_for(is_waiting, "a withheld response", interval=POLL)
        yield
        self._ask_provider("release")

    def _ask_provider(self, command: str) -> Any:
        self._provider.send(command.encode())
        return json.loads(self._provider.receive())

    def _occupy_workers(self) -> None:
        """Place as many new orders as all workers can take at once."""
        total = self._placed + WORKERS * CONCURRENCY
        assert total <= self._runs, "too few orders are left for this fault: raise --runs"
        self._place(total)

    def _holds_lock(self, worker: Child) -> bool:
        pages = extensions.each_page(self._client, "locks")
        owners = [holder["owner"] for page in pages for lock in page for holder in lock["holders"]]
        return any(owner.startswith(f"{worker.name}/") for owner in owners)

    def kill_worker(self, *, in_payment: bool) -> None:
        """Send SIGKILL to the oldest worker in a payment or a transaction, and start another."""
        old = self._workers[0]
        with self._holding_payments(old) if in_payment else self._holding_steps(old):
            old.kill()
            old.wait()
        self._killed.append(self._workers.pop(0))
        self._add_worker()
        self.counts["kills"] += 1
        self.counts["calls that a kill interrupted"] += running_calls(old.log.read_text()).total()

    def deploy(self) -> None:
        """Replace the workers and the web server with the next release."""
        self._release += 1
        self._replace_worker(is_aimed=self._release % 2 == 1)
        self._web.request_exit()
        self._web.wait(PATIENCE)
        assert self._web.exit_code == 0, self._web.describe_exit()
        self._web = self._start(f"web-{self._release}", f"{SHOP}.web", kind=Helper)
        self._occupy_workers()
        query = "select 1 from orders where release = %s"
        wait_for(lambda: self._server.do(query, self._release), "a new order", interval=POLL)
        self._replace_worker(is_aimed=self._release % 2 == 0)
        self.counts["deployments"] += 1

    def _replace_worker(self, *, is_aimed: bool) -> None:
        """Send SIGTERM to the oldest worker, start another one, and check the stop."""
        old = self._workers[0]
        with ExitStack() as held:
            if is_aimed:
                held.enter_context(self._holding_steps(old))
                assert self._holds_lock(old)
            old.request_exit()
            wait_for(lambda: STOPPING in old.log.read_text(), "the worker to notice SIGTERM")
            self._stopped.append(self._workers.pop(0))
            self._add_worker()
        self._check_stop(old)
        log = old.log.read_text()
        assert not database_failures(log), log[-4_000:]

    def _check_stop(self, worker: Child) -> None:
        worker.wait(PATIENCE)
        assert worker.exit_code == 0, worker.describe_exit()
        log = worker.log.read_text()
        assert not running_calls(log), f"{worker.name} interrupted {running_calls(log)}"
        assert not self._holds_lock(worker), f"{worker.name} has left a run locked"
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
            wait_for(lambda log=worker.log: database_failures(log.read_text()), "a failed step")
        self.counts["restarts of the database"] += 1

    def measure(self, total: int) -> dict[str, Usage]:
        """Advance to this many orders. Return each process's median usage meanwhile, by name."""
        samples = defaultdict(list)

        def sample() -> None:
            query = "select application_name, count(*) from pg_stat_activity group by 1"
            connections = dict(self._server.do(query))
            for child in self._workers:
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
        for state in "open", "undoing", "committed":
            query = f"?state={state}"
            wait_for(lambda q=query: not listed_transactions(self._client, q), f"no {state} run")
        wait_for(lambda: not self._server.do("select 1 from raftcoord.queue"), "an empty outbox")
        for worker in self._workers:
            worker.request_exit()
            self._check_stop(worker)
        self._check_calls()
        self._check_orders()
        self._check_stock()

    def _check_calls(self) -> None:
        logs = "".join(worker.log.read_text() for worker in (*self._stopped, *self._workers))
        ended = calls(logs, "ended")
        # The undo of a charge with an unknown outcome is called a second time.
        seconds = [call for call, times in ended.items() if (call[1], times) == ("undo-charge", 2)]
        repeated = [call for call, times in ended.items() if times > 1 and call not in seconds]
        assert not repeated, f"called again after they had succeeded: {repeated}"
        self.counts["second undos"] = len(seconds)
        self.counts["calls of workers that were not killed"] = ended.total()
        self.counts["calls that the restart failed"] = len(database_failures(logs))

    def _check_orders(self) -> None:
        books = self._ask_provider("books")
        charges, mails, refunds = (Counter(books[name]) for name in ("charges", "mails", "refunds"))
        query = "select order_id, array_agg(action order by id) from entries group by 1"
        entries = dict(self._server.do(query))
        orders = self._server.do("select id, state, reason, release from orders order by id")
        assert [number for number, *_ in orders] == list(range(1, self._runs + 1))
        assert {*charges, *mails} <= set(range(1, self._runs + 1)), "a rolled-back order has run"
        for number, state, reason, release in orders:
            kind = kind_of(number)
            text = f"order {number} ({kind}) is {state} ({reason}), with {charges[number]} charges"
            is_shipped = kind not in REASONS
            assert state == ("shipped" if is_shipped else "cancelled"), text
            assert reason == REASONS.get(kind), text
            assert charges[number] == mails[number] == int(is_shipped), text
            assert entries[number] in _allowed_entries(kind, release), (text, entries[number])
            self.counts[f"cancelled: {reason}" if reason else state] += 1
            self.counts["invoices of the added hook"] += "invoice" in entries[number]
        self.counts["lost payment responses"] = books["lost"]
        self.counts["refunded charges"] = refunds.total()

    def _check_stock(self) -> None:
        stock = self._first_stock()
        for (part,) in self._server.do("select part_id from orders where state = 'shipped'"):
            stock[part] -= 1
        assert dict(self._server.do("select id, pieces from parts")) == stock


def _allowed_entries(kind: str, release: int) -> list[list[str]]:
    """Return the sequences in which the functions with `db=` may have committed for an order."""
    if kind not in REASONS:
        hooks = ["ship"] if release == 1 else ["ship", "invoice"]
        return [["reserve", *each] for each in permutations(hooks)]
    unreserved = ["cancel"]
    released = ["reserve", "release", "cancel"]
    # A timeout or the restart can end the other kinds in either step.
    return {"sold out": [unreserved], "declined": [released]}.get(kind, [unreserved, released])


def check_flat(periods: list[dict[str, Usage]]) -> None:
    """Fail if a process uses more at the end than after the warm-up, beyond its varying load."""
    for name, early in periods[1].items():
        late = periods[-1][name]
        text = f"{name} grew from {early} to {late}"
        assert late.memory <= early.memory + MAX_GROWTH, text
        assert late.connections <= POOL_SIZE + 1, text  # the relay has its own
        assert late.files <= early.files + POOL_SIZE + CONCURRENCY, text
        assert late.threads <= early.threads + 2 * CONCURRENCY, text  # some are just ending


class Disturbed(Protocol):
    """What `disturb` needs of a shop."""

    def advance(self, total: int) -> None: ...
    def kill_worker(self, *, in_payment: bool) -> None: ...


def disturb(
    shop: Disturbed, changes: Sequence[Callable[[], None]], *, total: int, kills: int
) -> None:
    """Advance to this many orders, and spread the changes and the kills evenly over them."""
    faults = [((number + 0.75) / (len(changes) + 1), each) for number, each in enumerate(changes)]
    for number in range(kills):
        kill = partial(shop.kill_worker, in_payment=number % 2 == 0)
        faults.append(((number + 0.5) / (kills + 1), kill))
    for share, fault in sorted(faults, key=itemgetter(0)):
        shop.advance(int(total * share))
        fault()
    shop.advance(total)


def operate(shop: Shop, changes: Sequence[Callable[[], None]], *, runs: int, kills: int) -> None:
    """Finish all orders through these changes and the faults. Print the usage, and check it all."""
    half = runs // 2
    disturb(shop, changes, total=half, kills=kills)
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


def run(folder: Path, *, runs: int, deployments: int, kills: int, backlog: int) -> Counter[str]:
    """Run the shop, print its usage, check the result, and return `Shop.counts`."""
    with real_cluster(folder) as cluster, ExitStack() as exits:
        shop = Shop(cluster, exits, runs=runs, backlog=backlog)
        operate(shop, [shop.deploy] * deployments, runs=runs, kills=kills)
        return shop.counts


def main(run: Callable[..., Counter[str]], description: str, **defaults: int) -> None:
    """Run once, and print the counts. A violation ends the program with its assertion.

    Args:
        defaults: further options of `run`.
    """
    parser = argparse.ArgumentParser(description=description.partition("\n")[0])
    parser.add_argument("--runs", type=int, default=2_000)
    parser.add_argument("--deployments", type=int, default=2)
    parser.add_argument("--kills", type=int, default=10)
    # With 200, most "hanging" orders would time out in the queue, before their charge.
    parser.add_argument("--backlog", type=int, default=40, help="unfinished orders, at most")
    for name, default in defaults.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are ended too
    start = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="deploying-") as folder:
        os.environ.setdefault("PIP_CONSTRAINT", write_constraints(Path(folder), all_pins()))
        counts = run(Path(folder), **vars(options))
    for name, number in sorted(counts.items()):
        print(f"{name}: {number}")
    seconds = time.monotonic() - start
    print(f"passed in {seconds:.0f} s: only shipped orders are charged")


if __name__ == "__main__":
    main(run, __doc__)
