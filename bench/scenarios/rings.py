"""Ring lookups on a node and in the client's local table, beside uhashring if it is installed."""

from __future__ import annotations

import importlib
import importlib.util
from collections.abc import Callable, Iterator
from functools import partial
from time import process_time
from typing import Any

from bench.report.results import Sample
from bench.scenarios.loads import Operation, case
from bench.scenarios.scenario import Case, Plan, Scenario
from raftcoord.hashring import HashRing, Table

MEMBERS = [f"cache-{number}" for number in range(100)]
KEYS = [f"user:{number}" for number in range(2_000)]
TIMES = 50


def in_process(make: Callable[[], Callable[[list[str]], Any]]) -> Sample:
    """Measure lookups per second on one core, as the best of many rounds."""
    owners = make()
    took = []
    for _ in range(TIMES):
        begun = process_time()
        owners(KEYS)
        took.append(process_time() - begun)
    return Sample(len(KEYS) / min(took))


def ours(algorithm: str, batch: bool) -> Callable[[list[str]], Any]:
    """Return a function that looks keys up in raftcoord's table, in a batch or one by one."""
    table = Table(HashRing(dict.fromkeys(MEMBERS, 1.0), algorithm=algorithm))
    return table.owners if batch else partial(_each, table.owner)


def uhashring() -> Callable[[list[str]], Any]:
    """Return a function that looks keys up in uhashring."""
    return partial(_each, importlib.import_module("uhashring").HashRing(nodes=MEMBERS).get_node)


def _each(owner: Callable[[str], Any], keys: list[str]) -> None:
    for key in keys:
        owner(key)


class Lookups(Scenario):
    name = "lookups"
    title = "ring lookups by a node (16 members) and in a client's table (100 members)"
    unit = "lookups/s"

    def cases(self, plan: Plan) -> Iterator[Case]:
        yield case("HTTP, leader, 64", Operation("lookup", 64), plan, ("raftcoord",))
        peer = {}
        if importlib.util.find_spec("uhashring"):
            peer["uhashring"] = partial(in_process, uhashring)
        for algorithm in ("md5", "xxh64", "ketama"):
            one = partial(in_process, partial(ours, algorithm, batch=False))
            yield Case(f"table, {algorithm}, one by one", libraries={"raftcoord": one, **peer})
            many = partial(in_process, partial(ours, algorithm, batch=True))
            yield Case(f"table, {algorithm}, together", libraries={"raftcoord": many})
