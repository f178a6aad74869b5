"""The checks for performance regressions in CI: `python3 -m bench --smoke`.

Requests are checked by their bytecodes, and calls that use PostgreSQL by their round trips. A stall
is processor time, divided by the time of a unit of plain Python work measured directly before and
after, so that a slow machine passes. The benchmarks of partitions and workers only have to run: the
figures of tiny sizes are not compared.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from time import process_time

from bench.cost.record import RECORDED, OtherPython, check
from bench.scenarios.partitions import report as partitions
from bench.scenarios.partitions.cases import TINY
from bench.scenarios.stalls.measure import stalls
from bench.workers import measure as workers
from bench.workers.report import grid

UNITS = 20_000
STALL_LIMIT = 25_000.0  # 0.1 s on a machine on which a unit takes 4 µs


def unit(number: int, table: dict[str, tuple[int, bytes]]) -> None:
    """Do a few microseconds of plain Python work, similar to a node's."""
    name = f"lock-{number & 255}"
    table[name] = (number, json.dumps({"name": name, "token": number}).encode())
    if table[name][0] != json.loads(table[name][1])["token"]:
        raise AssertionError("this Python does not compute")


def calibrate(units: int = UNITS) -> float:
    """Return the current processor seconds of one unit."""
    table: dict[str, tuple[int, bytes]] = {}
    begun = process_time()
    for number in range(units):
        unit(number, table)
    return (process_time() - begun) / units


def smoke_cost(say: Callable[[str], None]) -> int:
    """Check the counts, if the record is for this Python. Return 1 if they grew too much."""
    try:
        return check(RECORDED)
    except OtherPython as error:
        say(f"only stalls are checked: {error}")
        return 0


def smoke_partitions(data: Path, say: Callable[[str], None]) -> None:
    """Run the benchmark of partitions with tiny sizes. Raises BenchError if a part fails."""
    rows = partitions.grid(partitions.measure(TINY, data, lambda _: None)).rows
    say(f"the benchmark of partitions took its {len(rows)} figures")


def smoke_workers(data: Path, say: Callable[[str], None]) -> None:
    """Run our side of the benchmark of workers with tiny sizes. Raises BenchError if it fails."""
    values = workers.measure(workers.TINY, data, lambda _: None, with_dbos=False, anywhere=True)
    rows = grid(values).rows
    say(f"the benchmark of workers measured its {len(rows)} cases")


def smoke_stalls(data: Path, say: Callable[[str], None]) -> int:
    """Run the short stall scenario. Return 1 if a turn of a node's event loop is too long."""
    before = calibrate()
    found = stalls(data, lambda _: None, is_short=True)
    case = max(found, key=found.__getitem__)
    units = 2 * found[case] / (before + calibrate())
    verdict = "TOO MUCH" if units > STALL_LIMIT else "fine"
    cost = f"{units:.3g} units of plain Python, at most {STALL_LIMIT:g}"
    say(f"the longest stall ({case}): {cost}: {verdict}")
    return int(units > STALL_LIMIT)
