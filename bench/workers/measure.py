"""The sizes and the rounds.

Each backlog has its own cluster and its own database, so that all can take turns. In a round, a new
worker refills its backlog, and is timed over a fixed number of runs from the head. Each of our runs
also bears its share of the worker's start-up. That of DBOS is left out.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from bench.errors import BenchError
from bench.folders import data_folder
from bench.report.results import OURS
from bench.systems.nodes import HOST, running
from bench.systems.raftcoord import Raftcoord
from bench.workers import ours, postgres
from bench.workers.meter import DATA, NO_TIME, Job, Result, Times
from cluster.environment import ROOT
from cluster.harness.child import Child
from raftcoord.client import Client
from raftcoord.client.extensions import each_page, request

DBOS: Final = "DBOS"
DUE, WAITING = "due", "in backoff"
"""The states of a backlog. Beside one that waits, only runs that arrive are executed."""
ARRIVALS: Final = 20
"""Runs per second that arrive beside a backlog that waits."""
TIMEOUT: Final = 900.0
"""Seconds for one worker's process."""


@dataclass(frozen=True)
class Sizes:
    """The sizes of a run.

    Attributes:
        warm_up, runs: runs before and in each sample of a backlog that is due.
        arriving: runs in each sample of a backlog that waits. They must span several polls.
    """

    backlogs: tuple[int, ...] = (1_000, 10_000)
    rounds: int = 3
    warm_up: int = 24
    runs: int = 500
    arriving: int = 160


FULL: Final = Sizes()
TINY: Final = Sizes(backlogs=(40,), rounds=1, warm_up=2, runs=10, arriving=2)


class Value(NamedTuple):
    """One sample: the times for each run."""

    state: str
    backlog: int
    system: str
    times: Times


@dataclass
class _Backlog:
    """The runs of one system.

    Attributes:
        present: how many of `size` are left.
    """

    system: str
    size: int
    address: str
    servers: list[int]
    folder: Path
    present: int = 0

    @contextmanager
    def worker(self, *, warm_up: int, runs: int) -> Iterator[Child]:
        """Run a worker, which first refills the backlog, and wait for it after the block."""
        job = Job(
            address=self.address,
            servers=self.servers,
            new=self.size - self.present,
            warm_up=warm_up,
            runs=runs,
            result=str(self.folder / "result.json"),
        )
        module = f"bench.workers.{'ours' if self.system == OURS else 'theirs'}"
        command = [sys.executable, "-m", module, msgspec.json.encode(job).decode()]
        child = Child(f"the worker of {self.system}", command, self.folder / "worker.log", ROOT)
        child.start()
        try:
            yield child
            child.wait(TIMEOUT)
        finally:
            child.stop()
        if child.exit_code:
            raise BenchError(f"{child.name} failed; its log ends with:\n{child.log_tail()}")

    def result(self) -> Result:
        """Return the result of the last worker."""
        return msgspec.json.decode((self.folder / "result.json").read_bytes(), type=Result)


def per_run(result: Result, *, system: str, runs: int, backlog: int) -> Times:
    """Return the times for each run of a backlog that is due."""
    times = NO_TIME.plus(result.window, 1 / runs)
    return times.plus(result.start_up, 1 / backlog) if system == OURS else times


def _drain_head(backlog: _Backlog, sizes: Sizes) -> Value:
    with backlog.worker(warm_up=sizes.warm_up, runs=sizes.runs):
        pass
    result = backlog.result()
    backlog.present = backlog.size - result.finished
    times = per_run(result, system=backlog.system, runs=sizes.runs, backlog=backlog.size)
    return Value(DUE, backlog.size, backlog.system, times)


def _fail_all(backlog: _Backlog) -> None:
    """Refill our backlog, and report a failure of each run's next step, as a worker would."""
    ours.fill(backlog.address, backlog.size - backlog.present)
    backlog.present = backlog.size

    def fail(run: dict[str, Any]) -> None:
        failure = {"participant": run["step"], "error": "the service is down", "decision": None}
        request(client, "POST", f"/v1/transactions/{run['id']}/failures", failure)

    with Client(backlog.address) as client, ThreadPoolExecutor(32) as pool:
        runs = [run for page in each_page(client, "transactions", state="open") for run in page]
        if len(runs) != backlog.size:
            raise BenchError(f"the backlog has {len(runs)} runs instead of {backlog.size}")
        list(pool.map(fail, runs))


def _serve_arrivals(backlog: _Backlog, sizes: Sizes) -> Value:
    saga = ours.saga_of(str)
    with Client(backlog.address) as client, backlog.worker(warm_up=1, runs=sizes.arriving) as child:
        first = saga.start(client, DATA)
        while child.alive and first.wait(1, until="finished") is None:
            pass
        begun = time.monotonic()
        for number in range(sizes.arriving):
            time.sleep(max(begun + number / ARRIVALS - time.monotonic(), 0))
            saga.start(client, DATA)
    times = NO_TIME.plus(backlog.result().window, 1 / sizes.arriving)
    return Value(WAITING, backlog.size, OURS, times)


def measure(
    sizes: Sizes, data: Path, say: Callable[[str], None], *, with_dbos: bool, anywhere: bool = False
) -> list[Value]:
    """Take all samples, in the order of the rounds. Raises BenchError.

    Args:
        anywhere: as for `data_folder`.
    """
    with ExitStack() as stack:
        folder = stack.enter_context(data_folder(data, anywhere=anywhere))
        server = stack.enter_context(postgres.serving(folder)) if with_dbos else None
        backlogs = []
        for size in sizes.backlogs:
            cluster = Raftcoord(folder / str(size))
            stack.enter_context(running([cluster]))
            address = ",".join(f"{HOST}:{node.port}" for node in cluster.nodes)
            pids = [node.child.pid for node in cluster.nodes if node.child.pid]
            backlogs.append(_Backlog(OURS, size, address, pids, folder))
            if server is not None:
                url = f"{server.url}/backlog_{size}"
                backlogs.append(_Backlog(DBOS, size, url, [server.pid], folder))
        values = []
        for number in range(sizes.rounds):
            say(f"workers: backlogs that are due, round {number + 1} of {sizes.rounds}")
            turns = reversed(backlogs) if number % 2 else backlogs
            values += [_drain_head(backlog, sizes) for backlog in turns]
        say("workers: backlogs in their backoff")
        waiting = [backlog for backlog in backlogs if backlog.system == OURS]
        for backlog in waiting:
            _fail_all(backlog)
        for _ in range(sizes.rounds):
            values += [_serve_arrivals(backlog, sizes) for backlog in waiting]
        return values
