"""Lock cycles as production sends them: TLS, a credential, an idempotency key and proxy headers.

Each sample starts its own cluster. Access control thus stays off for the other scenarios.

Both systems use TLS, and mutual TLS between nodes. raftcoord gets the credential of an identity
that may write locks, a new `Idempotency-Key` and the headers of a proxy, although no proxy runs.
etcd gets only the token of a user with write permission, obtained once before the load. Connections
are opened before the warm-up, so their handshakes count only in the processor time.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from bench.errors import BenchError
from bench.report.results import Sample
from bench.scenarios.loads import LEADER_CHANGED, Operation, Where
from bench.scenarios.scenario import Case, Plan, Scenario
from bench.systems.nodes import System
from bench.systems.tls import TlsEtcd, TlsRaftcoord

WITH_TLS: dict[str, type[System]] = {kind.name: kind for kind in (TlsRaftcoord, TlsEtcd)}
CASES: tuple[tuple[Where, int], ...] = (("leader", 1), ("leader", 64), ("follower", 64))


def measure(plan: Plan, operation: Operation, system: System, number: int) -> Sample:
    """Take one sample. Raise BenchError if a request is rejected or fails."""
    sample = operation.measure_in_new_cluster(plan, WITH_TLS[system.name], system, number)
    if problem := rejection(sample):
        raise BenchError(f"production requests to {system.name} cannot be measured: {problem}")
    return sample


def rejection(sample: Sample) -> str | None:
    """Return why not all requests of a sample succeeded, or None if they did."""
    if sample.refused:
        return f"{sample.refused:.2%} were rejected as overloaded"
    return next((reason for reason in sample.errors if reason != LEADER_CHANGED), None)


class Production(Scenario):
    name = "production"
    title = "lock+unlock with TLS, a credential, an idempotency key and proxy headers"
    unit = "cycles/s"

    def cases(self, plan: Plan) -> Iterator[Case]:
        for where, callers in CASES:
            operation = Operation("lock", callers, where, production=True)
            measures = dict.fromkeys(WITH_TLS, partial(measure, plan, operation))
            yield Case(f"{where}, {callers}", measures)
