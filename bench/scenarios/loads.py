"""Throughput and latency of callers that repeat one operation."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic
from typing import Literal

from bench.errors import BenchError
from bench.load import etcd_client
from bench.load.dialects import DIALECTS, RING
from bench.load.jobs import Job
from bench.load.process import generate
from bench.report.results import OURS, Sample
from bench.scenarios.scenario import Case, Plan, Scenario
from bench.systems.nodes import HOST, System, fetch_json, running

Where = Literal["leader", "follower", "all nodes"]
CALLERS = (1, 16, 64, 256)
MEMBERS = 16
UNCONFIRMED = "1 thread, wait_for_release=False"
LEADER_CHANGED = "the leader changed during the run"


@dataclass(frozen=True)
class Operation:
    """An operation, with the number of callers, their node and their kind of client.

    Attributes:
        production: send the credential of a new identity. This enables access control.
        protocol, keys, rate: see `Job`.
        keyed: see `Job`. It applies only to raftcoord, since etcd has no such keys.
    """

    name: str
    callers: int
    where: Where = "leader"
    client: bool = False
    threads: bool = False
    production: bool = False
    protocol: str = ""
    keys: int = 0
    rate: float = 0.0
    keyed: bool = False

    def measure(self, plan: Plan, system: System, number: int) -> Sample:
        """Run the generator once. The sample records errors and leader changes."""
        leader, others = system.roles()
        node = others[0] if self.where == "follower" and others else leader
        if self.name == "lookup":
            _fill_ring(node.port)
        way = "threads" if self.threads else "client" if self.client else "http"
        job = Job(
            system=system.name,
            operation=self.name,
            host=HOST,
            port=node.load_port or node.port,
            callers=self.callers,
            seconds=plan.seconds,
            warmup=plan.warmup,
            prefix=f"bench-{self.name}-{way}-{self.where}-{self.callers}-{number}-{os.getpid()}",
            client=self.client,
            threads=self.threads,
            ca=system.ca,
            authorization=system.add_identity(f"client-{number}") if self.production else "",
            protocol=self.protocol,
            keys=self.keys,
            other_ports=[other.port for other in others] if self.where == "all nodes" else (),
            rate=self.rate,
            keyed=self.keyed and system.name == OURS,
        )
        before, begun = system.cpu_seconds(), monotonic()
        outcome = generate(job, system.source)
        # Subtract the nodes' idle cost, which also accrues while the generator starts.
        spent = system.cpu_seconds() - before - system.idle * (monotonic() - begun)
        errors = dict(outcome.errors)
        if system.roles()[0] is not leader:
            errors[LEADER_CHANGED] = 1
        has_handovers = self.client and self.name == "queue"
        return Sample(
            value=outcome.per_second,
            p50=outcome.p50,
            p99=outcome.p99,
            longest=outcome.longest,
            cpu=max(0.0, spent) * 1e6 / outcome.total if outcome.total else None,
            generator=outcome.processor,
            refused=outcome.refused / max(1, outcome.refused + outcome.total),
            handovers=outcome.handovers / outcome.seconds if has_handovers else None,
            longest_wait=outcome.longest_wait if has_handovers else None,
            errors=errors,
        )

    def measure_in_new_cluster(
        self, plan: Plan, create: Callable[[Path], System], system: System, number: int
    ) -> Sample:
        """Run the generator once against a `temporary_cluster`."""
        with temporary_cluster(create, system) as cluster:
            return self.measure(plan, cluster, number)


@contextmanager
def temporary_cluster(create: Callable[[Path], System], system: System) -> Iterator[System]:
    """Run a cluster that stands in for `system`. `create` returns it, given its folder."""
    with TemporaryDirectory(dir=system.folder) as folder:
        cluster = create(Path(folder) / system.name)
        cluster.source, cluster.idle = system.source, system.idle
        with running([cluster]):
            yield cluster


def _fill_ring(port: int) -> None:
    """Create the ring for lookups. This is idempotent."""
    for number in range(MEMBERS):
        path = f"/v1/rings/{RING}/members/cache-{number}"
        if fetch_json("PUT", port, path, json.dumps({}).encode()) is None:
            raise BenchError(f"cannot put a member on the ring: PUT {path}")


def case(label: str, operation: Operation, plan: Plan, systems: Sequence[str]) -> Case:
    """Return a case in which these systems run the same operation."""
    return Case(label, {system: partial(operation.measure, plan) for system in systems})


def with_etcd(*systems: str) -> tuple[str, ...]:
    """Return these systems, and etcd if a Python program can call it."""
    return systems if etcd_client.missing() else (*systems, "etcd")


class Locks(Scenario):
    name = "locks"
    title = "lock+unlock over HTTP or etcd's gRPC, each client with its own lock"
    unit = "cycles/s"

    def cases(self, plan: Plan) -> Iterator[Case]:
        places: tuple[Where, ...] = ("leader", "follower")
        for where in places:
            for callers in CALLERS:
                label = f"{where}, {callers}"
                yield case(label, Operation("lock", callers, where), plan, tuple(DIALECTS))


class Clients(Scenario):
    """Python clients. There is no follower case, because the client finds the leader itself.

    With new names, each cycle takes another lock, as in a program that locks each order.
    """

    name = "clients"
    title = "lock+unlock through Python clients, each task or thread with its own lock"
    unit = "cycles/s"

    def cases(self, plan: Plan) -> Iterator[Case]:
        for callers in CALLERS:
            systems = ("raftcoord", "redis", "zookeeper") if callers == 64 else ("raftcoord",)
            yield case(f"{callers}", Operation("lock", callers, client=True), plan, systems)
        threads = Operation("lock", 64, client=True, threads=True)
        yield case("64 threads", threads, plan, ("raftcoord", "redis"))
        alone = partial(Operation, callers=1, client=True, threads=True)
        yield case("1 thread", alone("lock"), plan, with_etcd("raftcoord", "redis"))
        yield case(UNCONFIRMED, alone("unconfirmed"), plan, ("raftcoord", "redis"))
        yield case("1 thread, new names", alone("new"), plan, with_etcd("raftcoord", "redis"))
        yield case("64, new names", Operation("new", 64, client=True), plan, with_etcd("raftcoord"))


class Contended(Scenario):
    name = "contended"
    title = "lock+unlock of the same lock by 64 clients"
    unit = "cycles/s"

    def cases(self, plan: Plan) -> Iterator[Case]:
        yield case("HTTP", Operation("queue", 64), plan, tuple(DIALECTS))
        clients = ("raftcoord", "redis", "zookeeper")
        yield case("Python clients", Operation("queue", 64, client=True), plan, clients)


class Transactions(Scenario):
    name = "transactions"
    title = "two-phase commits over HTTP: begin, two votes, decision"
    unit = "transactions/s"

    def cases(self, plan: Plan) -> Iterator[Case]:
        for callers in (1, 64):
            yield case(
                f"leader, {callers}", Operation("transaction", callers), plan, ("raftcoord",)
            )


class Reads(Scenario):
    name = "reads"
    title = "reads of one lock over HTTP, 64 clients"
    unit = "reads/s"

    def cases(self, plan: Plan) -> Iterator[Case]:
        places: tuple[Where, ...] = ("leader", "follower")
        for label, operation in (("linearizable", "read"), ("stale", "stale")):
            for where in places:
                yield case(
                    f"{label}, {where}", Operation(operation, 64, where), plan, tuple(DIALECTS)
                )
