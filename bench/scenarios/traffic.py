"""The traffic that most clusters see: few requests, or many connections behind a load balancer.

raftcoord gets puts through its own API, and etcd through gRPC; see `keys`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from msgspec import structs

from bench.load.dialects import DIALECTS
from bench.report.results import OURS, Sample
from bench.scenarios.keys import COMPARED_KEYS
from bench.scenarios.loads import Operation, Where
from bench.scenarios.scenario import Case, Plan, Scenario
from bench.systems.nodes import System

PROTOCOLS = {OURS: "native", "etcd": "gRPC"}
PUTS = Operation("put", 64, keys=COMPARED_KEYS, rate=500)
KEEPALIVES = Operation("keepalive", 8, rate=10)
"""So few that each finds the node idle."""
CONNECTIONS = (63, 255, 1_000)


def latency(plan: Plan, operation: Operation, system: System, number: int) -> Sample:
    """Measure the median latency in milliseconds."""
    sample = operation.measure(plan, system, number)
    return structs.replace(sample, value=sample.p50 or 0.0, p50=None)


def idle_latency(plan: Plan, operation: Operation, system: System, number: int) -> Sample:
    """Measure the latency of operations whose processor time is lost in that of idle nodes."""
    return structs.replace(latency(plan, operation, system, number), cpu=None)


class Latency(Scenario):
    name = "latency"
    title = "median latency of independent requests to the leader, at a low rate"
    unit = "ms"
    more_is_better = False

    def cases(self, plan: Plan) -> Iterator[Case]:
        puts = {
            system: partial(latency, plan, replace(PUTS, protocol=protocol))
            for system, protocol in PROTOCOLS.items()
        }
        yield Case(f"{PUTS.rate:g} puts/s", puts)
        keepalives = dict.fromkeys(DIALECTS, partial(idle_latency, plan, KEEPALIVES))
        yield Case(f"{KEEPALIVES.rate:g} keepalives/s", keepalives)


class Connections(Scenario):
    name = "connections"
    title = "puts over many connections, to the leader or spread over all nodes"
    unit = "puts/s"

    def cases(self, plan: Plan) -> Iterator[Case]:
        places: tuple[Where, ...] = ("leader", "all nodes")
        for callers in CONNECTIONS:
            for where in places:
                put = Operation("put", callers, where, keys=COMPARED_KEYS)
                measures = {
                    system: partial(replace(put, protocol=protocol).measure, plan)
                    for system, protocol in PROTOCOLS.items()
                }
                yield Case(f"{where}, {callers:,}", measures)
