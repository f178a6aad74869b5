"""Moves money between two databases while clients, database servers and nodes fail.

    python -m tests.contrib.faults.killing mariadb --transfers 10000 --faults 200 --seed 1
    python -m tests.contrib.faults.killing mariadb --transfers 3000 --faults 100 --asyncio
    python -m tests.contrib.faults.killing mariadb --transfers 3000 --faults 100 --keys

The east database is PostgreSQL; the argument names the west one. The seed determines the faults and
the amounts, but not the timing of the processes. The clients run the program `transfers`, or with
`--asyncio` the program `async_transfers`, which also cancels its tasks. With `--keys`, they run
`keyed_transfers`, which repeats each transfer until it has an answer.

A part is prepared for only milliseconds, so a fault at a random moment often meets none. Every
other round of faults is therefore aimed: it strikes while a client is suspended with a prepared
part.
"""

from __future__ import annotations

import argparse
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, closing
from itertools import count, islice, product, repeat
from pathlib import Path
from typing import NamedTuple

from raftcoord.client import Client
from raftcoord.contrib import sql
from tests.client.harness import listed_transactions
from tests.cluster.harness import LocalCluster, real_cluster, wait_for
from tests.contrib.faults.transfers import ACCOUNTS, ERRORS, TIMEOUT, connect
from tests.contrib.harness import mysql_server, packages, servers
from tests.project.constraints import all_pins, write_constraints
from tests.project.runner import ROOT

Server = servers.Server | mysql_server.Server
KINDS = "postgres", *mysql_server.KINDS
CLIENTS = 3
OPENING_BALANCE = 1_000
RECOVERY_INTERVAL = 0.2
ASYNC_POSTGRES_DRIVERS = "asyncpg", "psycopg_async"
ASYNC_MYSQL_DRIVERS = "asyncmy", "aiomysql"
OUTCOMES = "committed", "aborted", "unknown", "cancelled", "repeated", "again", "interrupted"
"""The words with which a client reports the end of a transfer."""


class Fault(NamedTuple):
    """One fault. Its victim is a client, a database server or the cluster's leader."""

    action: str
    victim: str

    def __str__(self) -> str:
        return f"{self.action} {self.victim}"


FAULTS = [
    Fault(*pair) for pair in product(("kill", "freeze"), ("client", "east", "west", "leader"))
]


def schedule(chance: random.Random) -> Iterator[tuple[Fault, bool]]:
    """Yield faults without end, each with whether it is aimed. A round has one of each kind."""
    for number in count():
        for fault in chance.sample(FAULTS, len(FAULTS)):
            yield fault, number % 2 == 0


def address_of(server: Server) -> str:
    """Return a database's name for `transfers.connect`."""
    return server.dsn if isinstance(server, servers.Server) else f"mysql:{server.socket}"


def async_url_of(server: Server, choice: int) -> str:
    """Return a database's URL for SQLAlchemy. Even and odd choices have different drivers."""
    if isinstance(server, servers.Server):
        driver = ASYNC_POSTGRES_DRIVERS[choice % 2]
        return f"postgresql+{driver}://{servers.USER}@/postgres?host={server.folder}"
    return server.url(driver=ASYNC_MYSQL_DRIVERS[choice % 2])


class TransferProcess:
    """A client that moves money, and what it has reported in all its runs.

    Attributes:
        reported: the ids or keys of the transfers, by the first word of their line.
        errors: how often each error ended a transfer.
        cancellations: the style and the stage of each cancelled transfer, by its key.
    """

    module = "tests.contrib.faults.transfers"

    def __init__(self, log: Path, seed: str, *arguments: str) -> None:
        self._log = log
        self._arguments = arguments
        self._seeds = (f"{seed}/{run}" for run in count())
        self._position = 0
        self.reported: dict[str, list[int]] = defaultdict(list)
        self.errors: Counter[str] = Counter()
        self.cancellations: dict[int, list[str]] = {}
        self._running: dict[int, str] = {}
        """The transaction's id for each transfer that has begun and not ended."""
        self.start()

    def start(self) -> None:
        with self._log.open("ab") as log, self._log.with_suffix(".errors").open("ab") as errors:
            self._process = subprocess.Popen(
                [sys.executable, "-m", self.module, *self._arguments, next(self._seeds)],
                cwd=ROOT,
                env={**os.environ, "PYTHONPATH": f"{ROOT}{os.pathsep}{packages.folder()}"},
                stdout=log,
                stderr=errors,
            )

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def restart(self) -> None:
        self.kill()
        self.read()
        self._running.clear()
        self.start()

    def check_pools(self) -> None:
        """Fail if a connection stays checked out. The blocking program has no pool."""

    def finish(self) -> None:
        """Kill the client, once it has nothing left that it must do."""
        self.kill()

    def error_output(self) -> str:
        return self._log.with_suffix(".errors").read_text()[-4_000:]

    def freeze(self) -> None:
        self._process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._process.send_signal(signal.SIGCONT)

    def read(self) -> None:
        """Add the new lines of the output to the attributes. Fail if the client has crashed."""
        has_crashed = self._process.poll() not in (None, -signal.SIGKILL)
        assert not has_crashed, self.error_output()
        with self._log.open("rb") as log:
            log.seek(self._position)
            lines = [line for line in log if line.endswith(b"\n")]
        self._position += sum(map(len, lines))
        for line in lines:
            word, number, *details = line.decode().split()
            self._record(word, int(number), details)

    def _record(self, word: str, key: int, details: list[str]) -> None:
        self.reported[word].append(key)
        if word == "begun":
            self._running[key] = details[0] if details else str(key)
        elif word == "cancelled":
            self.cancellations[key] = details
        else:
            self.errors.update(details)
        if word in OUTCOMES:
            self._running.pop(key, None)

    def has_part_in(self, server: Server) -> bool:
        """Return whether a running transfer of the client has a prepared part in this server."""
        self.read()
        running = self._running.values()
        return any(f":{number}:" in name for name in server.prepared() for number in running)


class AsyncTransferProcess(TransferProcess):
    """A client whose tasks share pools, and are cancelled at random."""

    module = "tests.contrib.faults.async_transfers"

    def check_pools(self) -> None:
        def rounds() -> int:
            self.read()
            return len(self.reported["idle"])

        before = rounds()
        wait_for(lambda: rounds() > before, f"the connections of {self._arguments} to return")


class KeyedTransferProcess(AsyncTransferProcess):
    """A client that repeats its transfers, also those of its killed predecessors."""

    module = "tests.contrib.faults.keyed_transfers"

    def _unanswered(self) -> set[int]:
        reported = self.reported
        answered = *reported["committed"], *reported["repeated"], *reported["unexpected"]
        return set(reported["asked"]).difference(answered)

    def start(self) -> None:
        self._arguments = *self._arguments[:3], ",".join(map(str, self._unanswered()))
        super().start()

    def finish(self) -> None:
        self._seeds = repeat("last")
        self.restart()
        wait_for(lambda: self.read() or not self._unanswered(), "an answer for each key")
        self.kill()


PROGRAMS = {
    "blocking": TransferProcess,
    "asyncio": AsyncTransferProcess,
    "keys": KeyedTransferProcess,
}


class Recovery(threading.Thread):
    """A thread that recovers one database again and again.

    Attributes:
        parts: the parts of all runs, with their outcomes.
        failure: an error that no fault explains.
    """

    def __init__(self, nodes: str, server: Server) -> None:
        super().__init__(daemon=True)
        self._nodes = nodes
        self._server = server
        self._is_over = threading.Event()
        self.parts: set[sql.Part] = set()
        self.failure: Exception | None = None
        self.start()

    def run(self) -> None:
        with Client(self._nodes) as client:
            while not self._is_over.wait(RECOVERY_INTERVAL):
                try:
                    with closing(connect(address_of(self._server))) as connection:
                        while not self._is_over.wait(RECOVERY_INTERVAL):
                            self.parts.update(sql.recover(client, connection))
                except ERRORS:
                    continue
                except Exception as error:  # noqa: BLE001
                    self.failure = error

    def stop(self) -> None:
        self._is_over.set()
        self.join(mysql_server.TIMEOUT)


class Run:
    """Two databases with their recoveries, and the clients. `exits` ends them."""

    def __init__(
        self, cluster: LocalCluster, kind: str, seed: int, exits: ExitStack, *, program: str
    ) -> None:
        self._cluster = cluster
        self._nodes = ",".join(f"127.0.0.1:{cluster.port + number}" for number in range(3))
        self._chance = random.Random(seed)
        self._east = exits.enter_context(closing(servers.Server()))
        west = servers.Server() if kind == "postgres" else mysql_server.Server(kind)
        self._west = exits.enter_context(closing(west))
        self._servers: dict[str, Server] = {"east": self._east, "west": self._west}
        for server in self._servers.values():
            _open_accounts(server)
        # Two recoveries of one database compete for its parts.
        self._recoveries = [Recovery(self._nodes, each) for each in (self._east, west, west)]
        for recovery in self._recoveries:
            exits.callback(recovery.stop)
        self._clients: list[TransferProcess] = []
        process = PROGRAMS[program]
        for number in range(CLIENTS):
            log = cluster.folder.parent / f"client-{number}.log"
            if program != "blocking":  # each client has another pair of drivers
                databases = async_url_of(self._east, number), async_url_of(west, number // 2)
            else:
                databases = address_of(self._east), address_of(west)
            self._clients.append(process(log, f"{seed}/{number}", self._nodes, *databases))
            exits.callback(self._clients[-1].kill)
        self._faults: Counter[str] = Counter()
        self._hits: Counter[str] = Counter()

    def _reported(self, word: str) -> list[int]:
        for client in self._clients:
            client.read()
        return [number for client in self._clients for number in client.reported[word]]

    def inject(self, *, transfers: int, faults: int) -> None:
        """Spread the faults over at least this many committed transfers."""
        for number, (fault, is_aimed) in enumerate(islice(schedule(self._chance), faults)):
            self._await_commits(transfers * number // faults)
            self._strike(fault, is_aimed=is_aimed)
        self._await_commits(transfers)

    def _await_commits(self, total: int) -> None:
        """Wait for a new commit, and then until there are this many. Fail if they stall."""
        while True:
            before = len(self._reported("committed"))
            wait_for(lambda n=before: len(self._reported("committed")) > n, "another transfer")
            if before >= total:
                return

    def _strike(self, fault: Fault, *, is_aimed: bool) -> None:
        client = self._chance.choice(self._clients)
        seconds = self._chance.uniform(0.1, 1.25 * TIMEOUT)
        server = self._servers.get(fault.victim, self._west)
        if fault == ("kill", "client"):
            client.check_pools()  # the kill would hide a leak
        if is_aimed:
            wait_for(lambda: _freeze_if_prepared(client, server), "a prepared part", interval=0.005)
        elif fault.victim == "client":
            client.freeze()
        self._faults[str(fault)] += 1
        self._hits[str(fault)] += is_aimed or bool(server.prepared())
        match fault:
            case ("kill", "client"):
                client.restart()
            case ("freeze", "client"):
                time.sleep(seconds)
                wait_for(lambda: not client.has_part_in(server), "the frozen client's part to end")
            case ("kill", "leader"):
                self._cluster.run("kill", self._leader())
                client.thaw()
                self._await_nodes()
            case ("freeze", "leader"):
                leader = self._leader()
                self._cluster.run("pause", leader)
                client.thaw()
                time.sleep(seconds)
                self._cluster.run("resume", leader)
            case ("kill", _):
                server.kill()
                client.thaw()
                server.start()
            case ("freeze", _):
                server.freeze()
                client.thaw()
                time.sleep(seconds)
                server.thaw()
        client.thaw()

    def _leader(self) -> str:
        return wait_for(lambda: self._cluster.status()["leader"], "a leader")

    def _await_nodes(self) -> None:
        wait_for(lambda: self._cluster.run("status", code=None).returncode == 0, "healthy nodes")

    def check(self) -> None:
        """Kill the clients, let recovery finish their parts, and check both databases."""
        for each in self._clients:
            each.check_pools()
            each.finish()
        with Client(self._nodes) as client:

            def is_finished() -> bool:
                self._check_recoveries()
                # In this order: only an open transaction can get another part or a commit.
                states = "?state=open", "?state=committed"
                return not any(listed_transactions(client, state) for state in states) and not any(
                    server.prepared() for server in self._servers.values()
                )

            wait_for(is_finished, "recovery to finish every part")
        for recovery in self._recoveries:
            recovery.stop()
        self._check_recoveries()
        for server in self._servers.values():
            _check_released(server)
        east, west = (dict(each.do("select * from moves")) for each in (self._east, self._west))
        assert east == west, f"half done: {sorted(east.items() ^ west.items())}"
        self._check_reports(set(east))
        query = "select sum(amount) from accounts"
        sums = [
            server.do(query)[0][0] - ACCOUNTS * OPENING_BALANCE for server in self._servers.values()
        ]
        assert sums == [-sum(east.values()), sum(east.values())]
        for each in self._clients:  # last, so that it hides no wrong outcome
            assert not each.reported["unexpected"], f"unexpected error: {each.error_output()}"

    def _check_reports(self, present: set[int]) -> None:
        """Fail if a caller was misinformed about a transfer, given those in the databases."""
        for word in "committed", "decided-commit", "repeated", "asked":
            lost = set(self._reported(word)) - present
            assert not lost, f"reported as {word}, but absent: {lost}"
        twice = [key for key, times in Counter(self._reported("committed")).items() if times > 1]
        assert not twice, f"reported as committed twice: {twice}"
        for word in "aborted", "decided-abort":
            revived = set(self._reported(word)) & present
            assert not revived, f"reported as {word}, but present: {revived}"
        for client in self._clients:
            for key, (_, stage) in client.cancellations.items():
                assert stage == "after-block" or key not in present, f"{key} was cancelled {stage}"

    def _check_recoveries(self) -> None:
        for recovery in self._recoveries:
            if recovery.failure is not None:
                raise recovery.failure
            stuck = [part for part in recovery.parts.copy() if part.needs_help]
            assert not stuck, f"recovery has asked for an operator: {stuck}"

    def counts(self) -> dict[str, Counter[str]]:
        """Return what has happened. A part counts once for each outcome that it has had."""
        words = "asked", "begun", *OUTCOMES
        parts = set().union(*(recovery.parts for recovery in self._recoveries))
        return {
            "transfers": Counter({word: len(self._reported(word)) for word in words}),
            "errors of the clients": sum((client.errors for client in self._clients), Counter()),
            "cancellations": self._count_cancellations(),
            "checks of the pools": Counter("idle" for _ in self._reported("idle")),
            "faults": self._faults,
            "faults that met a prepared part": self._hits,
            "outcomes of recovery": Counter(part.outcome for part in parts),
        }

    def _count_cancellations(self) -> Counter[str]:
        """Count by style and stage. A commit after the block shows that the vote was sent."""
        decisions = {
            key: decision
            for decision in ("commit", "abort")
            for key in self._reported(f"decided-{decision}")
        }
        counts: Counter[str] = Counter()
        for client in self._clients:
            for key, (style, stage) in client.cancellations.items():
                decision = f" ({decisions.get(key, 'unknown')})" if stage == "after-block" else ""
                counts[f"{style} {stage}{decision}"] += 1
        return counts


def _open_accounts(server: Server) -> None:
    server.do("create table accounts (id int primary key, amount int)")
    rows = ", ".join(f"({number + 1}, {OPENING_BALANCE})" for number in range(ACCOUNTS))
    server.do(f"insert into accounts values {rows}")
    server.do("create table moves (id bigint primary key, amount int)")


def _freeze_if_prepared(client: TransferProcess, server: Server) -> bool:
    client.freeze()
    # Twice, because the server may be executing the client's commit.
    if client.has_part_in(server) and client.has_part_in(server):
        return True
    client.thaw()
    return False


def _check_released(server: Server) -> None:
    """Fail if a part is prepared, or stranded: not listed, but still holding its rows."""
    assert server.prepared() == []
    is_postgres = isinstance(server, servers.Server)
    for table in "accounts", "moves", "raftcoord.branches" if is_postgres else "raftcoord_branches":
        server.do(f"select 1 from {table} for update nowait")  # InnoDB also locks uncommitted rows


def run(
    folder: Path, kind: str, *, transfers: int, faults: int, seed: int, program: str = "blocking"
) -> dict[str, Counter[str]]:
    """Move money under faults, check the result, and return `Run.counts`."""
    for driver in () if program == "blocking" else ASYNC_MYSQL_DRIVERS:
        packages.load(driver)
    with real_cluster(folder) as cluster, ExitStack() as exits:
        running = Run(cluster, kind, seed, exits, program=program)
        running.inject(transfers=transfers, faults=faults)
        running.check()
        return running.counts()


def main() -> None:
    """Run once, and print the counts. A violation ends the program with its assertion."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("west", choices=KINDS, help="the second database")
    parser.add_argument("--transfers", type=int, default=10_000, help="commits, at least")
    parser.add_argument("--faults", type=int, default=200)
    parser.add_argument("--seed", type=int, default=1)
    for program, text in ("asyncio", "use pools, and cancel tasks"), ("keys", "also repeat them"):
        parser.add_argument(
            f"--{program}", dest="program", action="store_const", const=program, help=text
        )
    parser.set_defaults(program="blocking")
    options = vars(parser.parse_args())
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are ended too
    kind, start = options.pop("west"), time.monotonic()
    with tempfile.TemporaryDirectory(prefix="killing-") as folder:
        os.environ.setdefault("PIP_CONSTRAINT", write_constraints(Path(folder), all_pins()))
        counts = run(Path(folder), kind, **options)
    for title, counter in counts.items():
        items = ", ".join(f"{name} {number}" for name, number in sorted(counter.items()))
        print(f"{title}: {items or 'none'}")
    seconds = time.monotonic() - start
    print(
        f"passed in {seconds:.0f} s: no transfer is half done, no part left, no caller misinformed"
    )


if __name__ == "__main__":
    main()
