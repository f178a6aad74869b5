"""Behaviour under overload.

A closed-loop load first measures the capacity. An open-loop load (`arrivals`) then runs at a tenth
of the capacity as a baseline, and above the capacity. Sessions are renewed meanwhile. An expired
session or a leader change is an error.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from bench.errors import BenchError
from bench.load.arrivals import ArrivalResults, Arrivals
from bench.load.generator import run_fast
from bench.load.jobs import Job
from bench.load.process import generate
from bench.report.results import Sample
from bench.scenarios.loads import LEADER_CHANGED
from bench.scenarios.scenario import Case, Plan, Scenario
from bench.scenarios.sessions import StreamKeeper, Tally
from bench.stats import percentile
from bench.systems.nodes import HOST, Node, System

CALLERS = 64
CONNECTIONS = 2_000
"""With too few, requests queue in the load generator, where the node cannot reject them."""
SESSIONS, TTL = 100, 3.0
WARMUP = 2.0
"""Seconds of load before the measurement."""
UNSENT = "requests that found no free connection"
LOADS = {"10 % of capacity": 0.1, "150 % of capacity": 1.5, "300 % of capacity": 3.0}


@dataclass(frozen=True)
class Measured:
    """Results of `rate` arrivals per second for `seconds`."""

    rate: float
    seconds: float
    seen: ArrivalResults

    def within(self, share: float) -> float:
        """Return a latency percentile of the granted requests, in milliseconds."""
        return percentile(sorted(self.seen.served), share) * 1000 if self.seen.served else 0.0

    @property
    def refused(self) -> float:
        """Return the share of rejected requests."""
        answered = len(self.seen.served) + len(self.seen.refused)
        return len(self.seen.refused) / answered if answered else 0.0


async def measure(
    node: Node, rates: Sequence[float], seconds: float, errors: Counter[str]
) -> list[Measured]:
    """Measure a node at each of these arrival rates."""
    tally = Tally()
    keeper = StreamKeeper(node.port, SESSIONS, tally, TTL)
    arrivals = Arrivals(HOST, [node.port], CONNECTIONS)
    found = []
    try:
        await keeper.begin()
        await arrivals.connect()
        for rate in rates:
            seen = await arrivals.run(rate, seconds, WARMUP)
            found.append(Measured(rate, seconds, seen))
            errors.update(seen.errors)
            if seen.unsent:
                errors[UNSENT] += seen.unsent
            if seen.unserved:
                errors["requests without a response"] += seen.unserved
    finally:
        arrivals.close()
        await keeper.close()
    errors.update({f"a session: {output}": times for output, times in tally.errors.items()})
    return found


def sustained(node: Node, seconds: float) -> float:
    """Return the lock cycles per second under closed-loop load."""
    job = Job("raftcoord", "lock", HOST, node.port, CALLERS, seconds, 0.0, "sustained")
    outcome = generate(job)
    if outcome.errors:
        raise BenchError(f"requests failed: {outcome.errors}")
    return outcome.per_second


def served(plan: Plan, factor: float, system: System, number: int) -> Sample:
    """Measure the grants per second at `factor` times the capacity."""
    leader, _ = system.roles()
    capacity = sustained(leader, plan.seconds)
    errors: Counter[str] = Counter()
    try:
        (found,) = run_fast(measure(leader, [factor * capacity], 2 * plan.seconds, errors))
    except OSError as error:
        raise BenchError(f"cannot connect: {error}") from error
    if system.roles()[0] is not leader:
        errors[LEADER_CHANGED] += 1
    granted = len(found.seen.served) / found.seconds
    return Sample(
        granted,
        p50=found.within(0.5),
        p99=found.within(0.99),
        refused=found.refused,
        of_capacity=granted / capacity,
        errors=dict(errors),
    )


class Overload(Scenario):
    name = "overload"
    title = (
        "lock requests at a fixed rate, which does not wait for responses; excess ones are rejected"
    )
    unit = "locks/s"
    repeats = False

    def cases(self, plan: Plan) -> Iterator[Case]:
        for label, factor in LOADS.items():
            yield Case(label, {"raftcoord": partial(served, plan, factor)}, times=2)
