"""Puts and gets beside etcd, and the cost of operations in a small and a large store.

The load generator speaks all three protocols itself, and checks that each get returns the value:

- native: `PUT` and `GET /v1/keys/{key}`;
- JSON: `POST /v3/kv/put` and `/v3/kv/range`, the same bytes for both systems;
- gRPC: `KV/Put` and `KV/Range`, one call at a time on each connection.

The processor time does not include the child processes that write snapshots.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

import msgspec

from bench.errors import BenchError
from bench.load.keys import GROUP, VALUE, key
from bench.report.results import OURS, Sample
from bench.scenarios.loads import Operation, Where
from bench.scenarios.scenario import Case, Plan, Scenario
from bench.systems.nodes import System, fetch_json
from bench.systems.raftcoord import Raftcoord
from raftcoord.commands import KeyBounds
from raftcoord.shared.incremental import batches

CALLERS = 64
COMPARED_KEYS = 1_000
PAIRS: tuple[tuple[Where, str, str], ...] = (
    ("leader", "native", "JSON"),
    ("follower", "native", "JSON"),
    ("leader", "JSON", "JSON"),
    ("leader", "native", "gRPC"),
    ("leader", "gRPC", "gRPC"),
)
"""The node that gets the requests, raftcoord's protocol, and etcd's."""
OPERATIONS = {
    "put": ("put", CALLERS),
    "get": ("get", CALLERS),
    f"list a page of {GROUP}": ("page", 8),
    f"create {GROUP} and delete their prefix": ("prefix", 8),
}
"""Label of a case of `ManyKeys` → its operation and number of callers."""
_TIMEOUT = 30.0


def fill(system: System, count: int, puts: int = 0) -> None:
    """Store the first `count` keys through etcd's protocol. Raises BenchError.

    Args:
        puts: overwrite the keys until there were this many puts.
    """
    port = system.settle().port
    for numbers in batches(range(max(count, puts)), min(count, KeyBounds.COMMIT_OPERATIONS)):
        writes = [{"request_put": {"key": key(at % count), "value": VALUE}} for at in numbers]
        body = msgspec.json.encode({"success": writes})
        if fetch_json("POST", port, "/v3/kv/txn", body, timeout=_TIMEOUT) is None:
            raise BenchError(f"{system.name}: storing {count:,} keys failed at put {numbers[0]:,}")


def rate(plan: Plan, operation: Operation, system: System, number: int) -> Sample:
    """Store the operation's keys, and measure it."""
    fill(system, operation.keys)
    return operation.measure(plan, system, number)


class Keys(Scenario):
    name = "keys"
    title = "puts and linearizable gets of 100 bytes, 64 connections"
    unit = "requests/s"

    def cases(self, plan: Plan) -> Iterator[Case]:
        for name in ("put", "get"):
            for where, ours, theirs in PAIRS:
                speaking = partial(Operation, name, CALLERS, where, keys=COMPARED_KEYS)
                measures = {
                    system: partial(rate, plan, speaking(protocol=protocol))
                    for system, protocol in ((OURS, ours), ("etcd", theirs))
                }
                yield Case(f"{name}, {where}, {ours} : {theirs}", measures)


class ManyKeys(Scenario):
    """One cluster for each number of keys, so that the two can be measured in turns."""

    name = "many_keys"
    title = "processor time of all nodes for an operation, by the number of stored keys"
    unit = "µs"
    more_is_better = False
    repeats = False

    def __init__(self) -> None:
        self._clusters: dict[tuple[System, int], System] = {}

    def cases(self, plan: Plan) -> Iterator[Case]:
        for label, (name, callers) in OPERATIONS.items():
            for count in (plan.keys // 10, plan.keys):
                operation = Operation(name, callers, protocol="native", keys=count)
                measures = {OURS: partial(self._cost, plan, operation)}
                yield Case(f"{label}, {count:,} keys", measures, times=plan.repeat)

    def _cost(self, plan: Plan, operation: Operation, system: System, number: int) -> Sample:
        count = operation.keys
        cluster = self._clusters.get((system, count))
        if cluster is None:
            cluster = Raftcoord(system.folder / f"{count}-keys", source=system.source)
            self._clusters[system, count], cluster.idle = cluster, system.idle
            cluster.start()
            # A put costs more once the history is full, so both clusters get the same history.
            fill(cluster, count, min(plan.keys, KeyBounds.KEY_HISTORY))
        sample = operation.measure(plan, cluster, number)
        return msgspec.structs.replace(sample, value=sample.cpu or 0.0, cpu=None)

    def own_systems(self) -> list[System]:
        return list(self._clusters.values())

    def close(self) -> None:
        while self._clusters:
            self._clusters.popitem()[1].stop()
