"""Runs the example shop's checkout, with webhooks and cancels at random times, under faults.

    python -m tests.contrib.faults.checking_out --runs 2000 --deployments 2 --kills 10 --seed 1

Each order must end shipped and paid once, or cancelled and not paid, by the provider's books. The
shop is docs/examples/shop on PostgreSQL and three nodes, with shorter waits, and with the provider
and the additions of `checkout_shop`. Workers are killed and deployed, the web server and the leader
are killed, and the database restarts. The seed fixes each order's plan, but not the timing.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections import Counter, defaultdict
from contextlib import ExitStack, closing
from pathlib import Path

from cluster.harness.child import Child
from cluster.harness.waiting import PATIENCE, wait_for
from raftcoord.client import Client, Saga
from raftcoord.contrib import sql
from raftcoord.local.data.layout import free_port
from tests.client.harness import listed_transactions
from tests.cluster.harness import LocalCluster, real_cluster
from tests.contrib.faults.checkout_shop.world import Plan, World
from tests.contrib.faults.deploying import POLL, STARTED, WORKERS, disturb, main
from tests.contrib.harness import packages, servers
from tests.project.runner import ROOT

SHORTER_WAITS = {"timeout=1800": "timeout=5", "ttl=TTL": "ttl=TTL, settle=1, max_retry_interval=1"}
SLOTS = 8
"""Runs that a worker executes at once."""


class Shop:
    """The database, the processes and the world of the shop. `exits` ends them.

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
        deployments: int,
        seed: int,
    ) -> None:
        packages.load("fastapi")
        self.counts: Counter[str] = Counter()
        self._cluster = cluster
        self._exits = exits
        self._runs = runs
        self._backlog = backlog
        self._release = -deployments
        self._folder = cluster.folder.parent / "shop"
        self._nodes = ",".join(f"127.0.0.1:{cluster.port + number}" for number in range(3))
        self._port = free_port(1)
        self._children: list[Child] = []
        self._server = exits.enter_context(closing(servers.Server()))
        world = World(f"http://127.0.0.1:{self._port}", seed=seed, counts=self.counts)
        self._world = exits.enter_context(closing(world))
        self._install()
        self._web = self._start_web()
        self._workers = [self._start_worker() for _ in range(WORKERS)]

    def _install(self) -> None:
        shutil.copytree(ROOT / "docs/examples/shop", self._folder)
        for name in "payments.py", "release.py":
            shutil.copy(Path(__file__).with_name("checkout_shop") / name, self._folder)
        saga = self._folder / "checkout.py"
        for old, new in SHORTER_WAITS.items():
            assert saga.read_text().count(old) == 1
            saga.write_text(saga.read_text().replace(old, new))
        (self._folder / "web.py").write_text("import release\nfrom main import app\n")
        migration = self._start("database")
        migration.wait(PATIENCE)
        assert migration.exit_code == 0, migration.log_tail()
        self._server.do("create table shipments (id text)")
        self._first_stock = self._stock()

    def _stock(self) -> int:
        return self._server.do("select pieces from shop_parts")[0][0]

    def _start(self, module: str, *words: str) -> Child:
        name = f"{module}-{len(self._children)}"
        environment = os.environ | {
            "PYTHONPATH": os.pathsep.join(map(str, (ROOT, packages.folder()))),
            "RAFTCOORD_NODES": self._nodes,
            "DATABASE_URL": "postgresql+psycopg:///postgres",
            "PGHOST": str(self._server.folder),
            "PGUSER": servers.USER,
            "PROVIDER": f"http://127.0.0.1:{self._world.server_port}",
            "RELEASE": str(self._release),
        }
        command = [sys.executable, "-m", module, *words]
        child = Child(name, command, self._folder / f"{name}.log", self._folder, environment)
        child.start()
        self._exits.callback(child.wait, 0)
        self._children.append(child)
        return child

    def _start_web(self) -> Child:
        return self._start("uvicorn", "web:app", f"--port={self._port}", "--no-access-log")

    def _start_worker(self) -> Child:
        return self._start("raftcoord", "worker", "release:checkout", f"--concurrency={SLOTS}")

    def _finished(self) -> int:
        """Return the number of finished orders. Fail if a process or a thread has failed."""
        for child in self._web, *self._workers:
            assert child.alive, child.describe_exit()
        if self._world.errors:
            raise self._world.errors[0]
        return self._server.do("select count(*) from shop_orders where status != 'pending'")[0][0]

    def _place(self, total: int) -> None:
        while len(self._world.plans) < min(total, self._runs):
            self._world.place_order()

    def advance(self, total: int) -> None:
        """Keep up the backlog until this many orders have finished. Fail if they stall."""
        while (finished := self._finished()) < total:
            self._place(finished + self._backlog)
            wait_for(lambda n=finished: self._finished() > n, "another order", interval=POLL)

    def _oldest_worker(self) -> Child:
        """Remove the oldest worker from the list, once it has started."""
        old = self._workers[0]
        wait_for(lambda: STARTED in old.log.read_text(), "a worker's start", interval=POLL)
        return self._workers.pop(0)

    def kill_worker(self, *, in_payment: bool) -> None:
        """Kill the oldest worker, or all of them while the provider withholds a response."""
        if in_payment:
            assert len(self._world.plans) + SLOTS <= self._runs, "too few orders: raise --runs"
            self._world.responds.clear()
            self._place(len(self._world.plans) + SLOTS)
            wait_for(lambda: self._world.withheld, "a withheld response", interval=POLL)
        for _ in range(WORKERS if in_payment else 1):
            self._oldest_worker().wait(0)
            self._workers.append(self._start_worker())
            self.counts["killed workers"] += 1
        self._world.responds.set()

    def kill_web_server(self) -> None:
        self._web.wait(0)
        self._web = self._start_web()

    def kill_leader(self) -> None:
        leader = wait_for(lambda: self._cluster.status()["leader"], "a leader", interval=POLL)
        self._cluster.run("kill", leader)

    def restart_database(self) -> None:
        self._server.restart()

    def deploy(self) -> None:
        """Replace a worker, the web server, and then the other worker with the next release."""
        self._release += 1
        for number in range(WORKERS):
            old = self._oldest_worker()
            self._workers.append(self._start_worker())
            old.request_exit()
            old.wait(PATIENCE)
            assert old.exit_code == 0, old.describe_exit()
            if number == 0:
                self._web.stop()
                self._web = self._start_web()
        self.counts["deployments"] += 1

    def check(self) -> None:
        """Wait for the last webhooks and undos, and compare the shop with the provider's books."""
        wait_for(lambda: not self._world.unfinished, "the last webhooks", interval=POLL)
        wait_for(lambda: not self._server.do("select 1 from raftcoord.queue"), "an empty outbox")
        with Client(self._nodes) as client:
            for state in "open", "undoing", "committed":
                query = f"?state={state}"
                wait_for(lambda q=query: not listed_transactions(client, q), f"no {state} run")
        assert self._finished() == self._runs
        self._check_orders()
        assert self._stock() == self._first_stock - self.counts["shipped"]
        for child in self._children:
            if child.name.startswith("uvicorn"):
                assert not re.findall(r"^raftcoord\.\S+: .*", child.log.read_text(), re.M)

    def _check_orders(self) -> None:
        books = defaultdict(list)
        for payment in self._world.payments.values():
            status = "refunded" if "refund_key" in payment else payment["status"]
            books[payment["order"]].append(status)
        shipments = Counter(order for (order,) in self._server.do("select id from shipments"))
        saga = Saga("checkout", db=sql.Database(self._server.connect))
        orders = self._server.do("select id::text, status, reason from shop_orders")
        with closing(self._server.connect()) as connection:
            states = {order: sql.status(connection, saga, order).state for order, *_ in orders}
        for order, status, reason in orders:
            plan = self._world.plans[order]
            cancel = self._world.cancels.get(order)
            facts = order, status, reason, cancel, books[order], plan
            is_shipped = status == "shipped"
            assert books[order].count("succeeded") == shipments[order] == int(is_shipped), facts
            assert "processing" not in books[order], facts
            assert states[order] == ("committed" if is_shipped else "aborted"), facts
            assert cancel in (None, 409 if is_shipped else 202), facts
            assert reason in _allowed_reasons(plan), facts
            self.counts[f"cancelled: {reason}" if reason else status] += 1
            self.counts["refunds"] += books[order].count("refunded")
            self.counts["orders with a second payment"] += len(books[order]) > 1
            self.counts["cancels that came too late"] += cancel == 409


def _allowed_reasons(plan: Plan) -> set[str | None]:
    """Return the reasons with which an order may be cancelled, and None if it may be shipped."""
    # An outage of the web server can delay any webhook beyond the wait's timeout.
    reasons: set[str | None] = {"timeout"}
    if plan.cancel != "never":
        reasons.add("cancelled")
    if plan.webhook != "late" and plan.account == "poor":
        reasons.add("payment declined")
    elif plan.webhook != "late" and plan.cancel != "paid":
        reasons.add(None)
    return reasons


def run(
    folder: Path, *, runs: int, deployments: int, kills: int, backlog: int, seed: int
) -> Counter[str]:
    """Run the shop through the faults, check the result, and return `Shop.counts`."""
    with real_cluster(folder) as cluster, ExitStack() as exits:
        shop = Shop(cluster, exits, runs=runs, backlog=backlog, deployments=deployments, seed=seed)
        changes = [shop.kill_leader, shop.kill_web_server, shop.restart_database]
        for number in range(deployments):
            changes.insert(2 * number + 1, shop.deploy)
        disturb(shop, changes, total=runs - backlog, kills=kills)
        shop.advance(runs)
        shop.check()
        return shop.counts


if __name__ == "__main__":
    main(run, __doc__, seed=1)
