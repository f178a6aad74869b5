"""The benchmarks that start their own servers and have their own tables, unlike scenarios."""

from __future__ import annotations

from collections.abc import Callable
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from typing import Final, NamedTuple

from bench import transfers
from bench.errors import BenchError
from bench.pollers import report as pollers
from bench.report.results import Part, Scope
from bench.scenarios.partitions import report as partitions
from bench.workers import postgres
from bench.workers import report as workers

INSTALL: Final = ".venv/bin/python -m pip install -c cluster/pins/external.txt"


class Benchmark(NamedTuple):
    """One such benchmark.

    Attributes:
        run: measures in a scope, with its data below a folder. Raises BenchError.
        module: a module that it needs.
        requirement: what pip must install for that module.
        help: the text of its option.
    """

    run: Callable[[Scope, Path, Callable[[str], None]], Part]
    module: str
    requirement: str
    help: str
    needs_postgres: bool = True


def _orders(scope: Scope, data: Path, say: Callable[[str], None]) -> Part:
    from bench.orders import report  # needs SQLAlchemy, which is installed with DBOS

    return report.run(scope, data, say)


PARTS: Final = {
    "workers": Benchmark(
        workers.run,
        module="dbos",
        requirement="dbos",
        help="measure a saga's worker beside DBOS; fail if a run costs over "
        f"{workers.MAX_GROWTH:g} times as much beside a tenfold backlog",
    ),
    "orders": Benchmark(
        _orders,
        module="dbos",
        requirement="dbos",
        help="measure a saga with three db= steps, and a checkout that waits for a signal, beside "
        "DBOS; fail if a step is lost or repeated",
    ),
    "transfers": Benchmark(
        transfers.run,
        module="psycopg",
        requirement="'psycopg[binary]'",
        help="measure a transfer between two databases, with and without a key; fail if a balance "
        "is wrong",
    ),
    "pollers": Benchmark(
        pollers.run,
        module="psycopg_pool",
        requirement="'psycopg[binary,pool]'",
        help="measure three workers of a poller, and their rolling deployment; fail if rounds "
        f"overlap or fail, if a round costs over {pollers.MAX_GROWTH:g} times as much with tenfold "
        "keys, or if threads, connections or requests grow",
    ),
    "partitions": Benchmark(
        partitions.run,
        module="uhashring",
        requirement="uhashring",
        help="measure shares, lookups, joins, memory and a mass expiry of a ring with partitions, "
        "beside classic rings and uhashring; fail if shares are uneven, if a join moves needless "
        "keys, or if the expiry stalls a node or causes an election",
        needs_postgres=False,
    ),
}
"""Name of the option, and of the section in a page → its benchmark."""


def require(name: str) -> None:
    """Raise BenchError if a benchmark's Python package is not installed."""
    benchmark = PARTS[name]
    if find_spec(benchmark.module) is None:
        raise BenchError(f"{name} needs {benchmark.module}: {INSTALL} {benchmark.requirement}")


def versions(name: str) -> dict[str, str]:
    """Return the name and version of a benchmark's other software. Raises BenchError."""
    require(name)
    benchmark = PARTS[name]
    found = {benchmark.module: f"{benchmark.module} {metadata.version(benchmark.module)}"}
    if benchmark.needs_postgres:
        found["postgres"] = f"PostgreSQL {postgres.version()}"
    return found
