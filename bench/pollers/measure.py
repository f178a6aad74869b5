"""The sizes, the steady states and the deployments. Each sample has new workers."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from statistics import median_low
from typing import Final, NamedTuple

from bench.errors import BenchError
from bench.folders import data_folder
from bench.pollers import rounds
from bench.pollers.job import Load
from bench.pollers.site import Site, site_in, sockets_of, threads_of

WORKERS: Final = 3
READINGS: Final = 20
"""Counts of threads and connections in each window."""


class Sizes(NamedTuple):
    """The sizes of a run.

    Attributes:
        idle: a load with few rounds, to show that the requests do not depend on their number.
        small, large: the loads whose costs are compared.
        repeat: samples of each of those two.
        window: seconds of each sample. They must span several renewals of a session.
        deployed: the loads of the deployments. Among thousands of short rounds, a premature move
            would rarely meet a running one. So in the first load, each key is nearly always in one.
        stage: seconds after each start and stop of a worker in a deployment.
    """

    idle: Load = Load(60, pause=2)
    small: Load = Load(2_000)
    large: Load = Load(20_000)
    repeat: int = 2
    window: float = 10.0
    deployed: tuple[Load, ...] = (Load(18, call=0.5), Load(2_000))
    stage: float = 1.5


FULL: Final = Sizes()
TINY: Final = Sizes(
    small=Load(60), large=Load(600), repeat=1, window=0.5, deployed=(Load(18, call=0.5),), stage=0.5
)


class Steady(NamedTuple):
    """One window of a steady state. Times are in seconds, and counts are medians.

    Attributes:
        workers, servers: processor time of all workers, and of PostgreSQL and the nodes.
        threads, sockets: of the worker that has the most.
        connections: of all workers to the database.
        requests: of all workers to the cluster.
    """

    load: Load
    seconds: float
    rounds: int
    workers: float
    servers: float
    threads: int
    sockets: int
    connections: int
    requests: int


class Deployment(NamedTuple):
    """The replacement of all workers, one after the other. See `rounds.Moves`."""

    load: Load
    rounds: int
    failed: int
    moves: int
    overlaps: int


def steady(site: Site, load: Load, window: float) -> Steady:
    """Measure one window, once the workers have divided the keys and published their shares."""

    def is_settled() -> bool:
        shares = site.published_keys()
        return sum(shares) == load.keys and all(shares)

    def processor_times() -> tuple[float, float]:
        return sum(worker.cpu_seconds() for worker in site.workers), site.server_seconds()

    with site.working(load, WORKERS):
        site.wait_for(is_settled, "the workers' shares")
        requests_before = site.requests()
        workers_before, servers_before = processor_times()
        began = time.monotonic()
        readings = []
        for number in range(1, READINGS + 1):
            time.sleep(max(began + window * number / READINGS - time.monotonic(), 0))
            counts = max(map(threads_of, site.workers)), max(map(sockets_of, site.workers))
            readings.append((*counts, site.database_connections()))
        ended = time.monotonic()
        workers, servers = processor_times()
        requests = site.requests()
    logged = rounds.read(site.log)
    if failed := sum(each.has_failed for each in logged):
        raise BenchError(f"{failed} rounds failed with {load.keys} keys")
    threads, sockets, connections = map(median_low, zip(*readings, strict=True))
    return Steady(
        load,
        seconds=ended - began,
        rounds=sum(began <= each.ended < ended for each in logged),
        workers=workers - workers_before,
        servers=servers - servers_before,
        threads=threads,
        sockets=sockets,
        connections=connections,
        requests=requests - requests_before,
    )


def deploy(site: Site, load: Load, stage: float) -> Deployment:
    """Replace each worker, as Kubernetes does: start a new one, and then stop an old one."""
    with site.working(load, WORKERS):
        for _ in range(WORKERS):
            time.sleep(stage)
            site.add_workers(load, 1)
            time.sleep(stage)
            site.stop_oldest()
        time.sleep(stage)
    logged = rounds.read(site.log)
    failed = sum(each.has_failed for each in logged)
    return Deployment(load, len(logged), failed, *rounds.moves_in(logged))


def measure(
    sizes: Sizes, data: Path, say: Callable[[str], None], *, anywhere: bool = False
) -> tuple[list[Steady], list[Deployment]]:
    """Take all samples. Raises BenchError.

    Args:
        anywhere: as for `data_folder`.
    """
    loads = [sizes.idle]
    for number in range(sizes.repeat):
        loads += (sizes.large, sizes.small) if number % 2 else (sizes.small, sizes.large)
    windows, deployments = [], []
    with data_folder(data, anywhere=anywhere) as folder, site_in(folder) as site:
        for load in loads:
            say(f"pollers: a steady state with {load.keys:,} keys")
            windows.append(steady(site, load, sizes.window))
        for load in sizes.deployed:
            say(f"pollers: a deployment with {load.keys:,} keys")
            deployments.append(deploy(site, load, sizes.stage))
    return windows, deployments
