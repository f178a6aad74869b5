"""Compares the samples with each other, and checks them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from bench.pollers.job import Load
from bench.pollers.measure import FULL, TINY, WORKERS, Deployment, Sizes, Steady, measure
from bench.report.results import Part, PartTable, Scope
from bench.report.tables import Grid, number

MAX_GROWTH: Final = 1.2
"""Factor by which a round may cost more beside the larger number of keys."""
SPARE: Final = 1
"""Threads or sockets that a worker may have more: a listing's, and a standby that opens late."""
SPARE_REQUESTS: Final = 2 * WORKERS
"""Each worker renews its session and its watch, and a window may catch one more of either."""


def _combined(windows: Sequence[Steady], load: Load) -> Steady:
    """Return the sums of a load's times and rounds, and the highest of its counts."""
    own = [each for each in windows if each.load == load]
    return Steady(
        load,
        seconds=sum(each.seconds for each in own),
        rounds=sum(each.rounds for each in own),
        workers=sum(each.workers for each in own),
        servers=sum(each.servers for each in own),
        threads=max(each.threads for each in own),
        sockets=max(each.sockets for each in own),
        connections=max(each.connections for each in own),
        requests=max(each.requests for each in own),
    )


def steady_grid(windows: Sequence[Steady]) -> Grid:
    """Return one row for each load."""
    rows = []
    for load in dict.fromkeys(each.load for each in windows):
        total = _combined(windows, load)
        # With a pause, the time of idle processes would be charged to the few rounds.
        times = total.workers, total.servers
        costs = ["" if load.pause else number(1_000 * each / total.rounds) for each in times]
        counts = total.threads, total.sockets, total.connections, total.requests
        rate = number(total.rounds / total.seconds)
        rows.append([f"{load.keys:,}", f"{load.pause:g} s", rate, *costs, *map(str, counts)])
    heads = ["keys", "pause", "rounds/s", "worker CPU ms", "servers CPU ms", "threads", "sockets"]
    return Grid([*heads, "database connections", "requests"], rows)


def deployment_grid(deployments: Sequence[Deployment]) -> Grid:
    """Return one row for each deployment."""
    rows = [
        [f"{load.keys:,}", f"{load.call:g} s", *(f"{each:,}" for each in counts)]
        for load, *counts in deployments
    ]
    return Grid(["keys", "wait in a round", "rounds", "failed", "moves", "overlaps"], rows)


def checks(
    sizes: Sizes, windows: Sequence[Steady], deployments: Sequence[Deployment]
) -> Iterator[tuple[str, bool]]:
    """Yield each check with its figures, and whether it has passed."""
    idle, small, large = (_combined(windows, it) for it in (sizes.idle, sizes.small, sizes.large))
    worker = (large.workers / large.rounds) / (small.workers / small.rounds)
    both = _cost(large) / _cost(small)
    text = f"a round costs at most {MAX_GROWTH:g} times as much"
    figures = f"× {number(worker)} in the worker, × {number(both)} with the servers"
    yield f"{text}: {figures}", max(worker, both) <= MAX_GROWTH
    for name, before, after, spare in (
        ("threads", small.threads, large.threads, SPARE),
        ("sockets", small.sockets, large.sockets, SPARE),
        ("database connections", small.connections, large.connections, 0),
    ):
        yield f"{name} do not grow: {before}, then {after}", after <= before + spare
    figures = f"{idle.requests}, {small.requests} and {large.requests}"
    is_independent = max(small.requests, large.requests) <= idle.requests + SPARE_REQUESTS
    yield f"requests depend on neither keys nor rounds: {figures}", is_independent
    for each in deployments:
        text = f"none of {each.load.keys:,} keys is polled by two workers at once"
        figures = f"{each.overlaps} overlaps and {each.failed} failures in {each.moves:,} moves"
        yield f"{text}: {figures}", each.moves > 0 and each.overlaps == each.failed == 0


def _cost(total: Steady) -> float:
    return (total.workers + total.servers) / total.rounds


def run(scope: Scope, data: Path, say: Callable[[str], None]) -> Part:
    """Measure the steady states and the deployments. Raises BenchError."""
    sizes = TINY if scope == "tiny" else FULL
    windows, deployments = measure(sizes, data, say)
    steady, deployed = steady_grid(windows), deployment_grid(deployments)
    tables = [
        PartTable("three workers of a poller in a steady state", *steady, words=0),
        PartTable("a rolling deployment of all workers", *deployed, words=0, is_published=False),
    ]
    return Part(tables, dict(checks(sizes, windows, deployments)))
