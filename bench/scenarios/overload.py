"""Goodput, leases and elections under overload.

Each sample starts its own cluster, so that it inherits no backlog. It measures the capacity, and
then overloads the leader while healthy holders renew their leases. If raftcoord loses a lease or
its leader, that is an error of the run. Rates, latencies and etcd's losses are only reported. So
are the leases on new connections beside impatient callers, whose loss is a documented limit.
"""

from __future__ import annotations

import gc
import math
import ssl
from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import NamedTuple

from msgspec import structs

from bench.errors import BenchError
from bench.load.busy_grpc import BusyProgram, GrpcFlood
from bench.load.dialects import DIALECTS
from bench.load.flood import Flood, Window
from bench.load.generator import run_fast
from bench.load.holders import Holder, holding
from bench.load.wire import allow_connections
from bench.report.results import OURS, Sample
from bench.scenarios.loads import temporary_cluster
from bench.scenarios.production import WITH_TLS
from bench.scenarios.scenario import Case, Plan, Scenario
from bench.stats import percentile
from bench.systems import KINDS
from bench.systems.nodes import HOST, System

CALLERS = 64
"""Number of callers that measure the capacity."""
HOLDERS, TTL = 8, 3
"""Number of holders of each kind, and the seconds that their leases last."""
LOCK_TTL = 3_600
"""Seconds that the load's locks last, so that no abandoned one expires during the measurement."""
WARMUP, SHORTEST_WINDOW = 2.0, 4.0
"""Seconds of overload before and in the measurement. Together they must outlast a lease."""


class Load(NamedTuple):
    """A kind of overload.

    Attributes:
        factor: arrival rate as a multiple of the capacity; 0 if callers send again at once.
        patience: seconds after which a caller abandons its request and reconnects.
        has_tls: whether callers, holders and nodes use TLS.
        is_grpc: whether the callers send etcd's locks through gRPC; see `busy_grpc`.
    """

    callers: int
    factor: float = 0
    patience: float = math.inf
    has_tls: bool = False
    is_grpc: bool = False


LOADS = {
    "300 % of capacity": Load(2_000, factor=3),
    "immediate retries": Load(2_000),
    "impatient callers": Load(8_000, factor=3, patience=1),
    "immediate retries, TLS": Load(2_000, has_tls=True),
    "gRPC": Load(2_000, is_grpc=True),
    "gRPC, TLS": Load(2_000, has_tls=True, is_grpc=True),
}


def losses(sample: Sample, *, callers_reconnect: bool = False) -> dict[str, int]:
    """Return an error and its count for each kind of lost lease, and for elections."""
    counts = {
        "a holder on a kept connection lost its lease": sample.lost_kept,
        "a holder on new connections lost its lease": 0 if callers_reconnect else sample.lost_new,
        "an election took place": sample.elections,
    }
    return {error: int(count) for error, count in counts.items() if count}


def summarize(
    capacity: float, window: Window, holders: Sequence[Holder | BusyProgram], elections: int
) -> Sample:
    """Return the figures of one overload. `capacity` is in cycles per second."""
    return Sample(
        window.cycles_per_second,
        p50=_milliseconds(window.served, 0.5),
        p99=_milliseconds(window.served, 0.99),
        refused=window.rejected / max(1, window.rejected + len(window.served)),
        of_capacity=window.cycles_per_second / capacity,
        keepalive_p99=_milliseconds([took for one in holders for took in one.latencies], 0.99),
        lost_kept=sum(one.lost for one in holders if one.keeps_connection),
        lost_new=sum(one.lost for one in holders if not one.keeps_connection),
        elections=elections,
    )


def _milliseconds(seconds: Sequence[float], share: float) -> float | None:
    return percentile(sorted(seconds), share) * 1000 if seconds else None


async def _capacity(flood: Flood | GrpcFlood, seconds: float) -> float:
    with closing(flood):
        await flood.connect(CALLERS)
        await flood.run(WARMUP / 4)
        window = await flood.run(seconds)
    if window.errors or not window.served:
        raise BenchError(f"cannot measure the capacity: {dict(window.errors) or 'no response'}")
    return window.cycles_per_second


async def _overload(
    flood: Flood | GrpcFlood, load: Load, holders: Sequence[Holder], seconds: float
) -> Window:
    with closing(flood):
        await flood.connect(load.callers)
        with holding(holders):
            await flood.run(WARMUP)
            window = await flood.run(seconds)
            if isinstance(flood, GrpcFlood):
                await flood.confirm_leases()
            return window


def _context(cluster: System, protocol: str) -> ssl.SSLContext | None:
    if not cluster.ca:
        return None
    context = ssl.create_default_context(cafile=cluster.ca)
    context.set_alpn_protocols([protocol])
    return context


def measure(plan: Plan, load: Load, system: System, number: int) -> Sample:
    """Take one sample. Raises OSError or ClusterError."""
    allow_connections(load.callers)  # before the nodes start, which inherit the limit
    seconds = max(plan.seconds, SHORTEST_WINDOW)
    kind = (WITH_TLS if load.has_tls else KINDS)[system.name]
    with temporary_cluster(kind, system) as cluster:
        leader, tls = cluster.settle(), _context(cluster, "http/1.1")
        dialect = partial(DIALECTS[system.name], f"{HOST}:{leader.port}", "overload")
        holders = [Holder(dialect(TTL), keeps, tls) for keeps in (True, False) * HOLDERS]
        locks, term = dialect(LOCK_TTL), cluster.term()
        Holder(locks, keeps_connection=False, tls=tls).acquire()  # etcd's locks need a lease

        def new_flood(rate: float = 0, patience: float = math.inf) -> Flood | GrpcFlood:
            if not load.is_grpc:
                return Flood(locks, rate, patience, tls)
            host = f"{HOST}:{leader.load_port or leader.port}"
            return GrpcFlood(host, ttl=TTL, lock_ttl=LOCK_TTL, tls=_context(cluster, "h2"))

        gc.disable()  # a collection would also pause the holders
        try:
            capacity = run_fast(_capacity(new_flood(), seconds / 2))
            flood = new_flood(load.factor * capacity, load.patience)
            window = run_fast(_overload(flood, load, holders, seconds))
        finally:
            gc.enable()
        programs = flood.programs if isinstance(flood, GrpcFlood) else []
        sample = summarize(capacity, window, [*holders, *programs], cluster.term() - term)
    if system.name != OURS:
        return sample
    lost = losses(sample, callers_reconnect=load.patience < math.inf)
    return structs.replace(sample, errors={**window.errors, **lost})


class Overload(Scenario):
    name = "overload"
    title = "lock+unlock by thousands of callers that never back off, while holders renew leases"
    unit = "locks/s"
    repeats = False

    def cases(self, plan: Plan) -> Iterator[Case]:
        for label, load in LOADS.items():
            yield Case(label, dict.fromkeys(DIALECTS, partial(measure, plan, load)))
