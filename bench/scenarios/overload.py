"""What a cluster does with more than it can do.

First callers ask as fast as they are answered: so many locks a second are what it sustains. Then
callers come whether others were answered or not (`arrivals`): a tenth of that, for what a lock
takes where there is room, and three times that. Sessions are kept alive meanwhile, and count as
errors where one ends. The leader has to be the same all the time.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from bench.figures import percentile
from bench.load.arrivals import Arrivals, Seen
from bench.load.generator import run_fast
from bench.load.jobs import Job
from bench.load.process import generate
from bench.report.results import Sample
from bench.scenarios.scenario import Case, Plan, Scenario
from bench.scenarios.sessions import StreamKeeper, Tally
from bench.systems.nodes import HOST, Node, System
from bench.systems.processes import BenchError

CALLERS = 64
CONNECTIONS = 2_000
"""With too few, requests queue in the load generator, where the node cannot reject them."""
SESSIONS, TTL = 100, 3.0
COME = 1.0
"""Seconds that a load goes on before it is measured."""
LOADS = {"a tenth of what it sustains": 0.1, "three times what it sustains": 3.0}


@dataclass(frozen=True)
class Measured:
    """rate: that came a second, for so many seconds."""

    rate: float
    seconds: float
    seen: Seen

    def within(self, share: float) -> float:
        """Milliseconds within which such a share of those who were served had their lock."""
        return percentile(sorted(self.seen.served), share) * 1000 if self.seen.served else 0.0

    @property
    def refused(self) -> float:
        """The share of those who were refused."""
        answered = len(self.seen.served) + len(self.seen.refused)
        return len(self.seen.refused) / answered if answered else 0.0


async def measure(
    node: Node, rates: Sequence[float], seconds: float, errors: Counter[str]
) -> list[Measured]:
    """Let callers come to a node at these rates, one after the other. Raises OSError."""
    tally = Tally()
    keeper = StreamKeeper(node.port, SESSIONS, tally, TTL)
    arrivals = Arrivals(HOST, [node.port], CONNECTIONS)
    found = []
    try:
        await keeper.begin()
        await arrivals.connect()
        for rate in rates:
            await arrivals.come(rate, COME)
            seen = await arrivals.come(rate, seconds)
            found.append(Measured(rate, seconds, seen))
            errors.update(seen.errors)
            if seen.unserved:
                errors["callers who had no answer in the end"] += seen.unserved
    finally:
        arrivals.close()
        await keeper.close()
    errors.update({f"a session: {said}": times for said, times in tally.errors.items()})
    return found


def sustained(node: Node, seconds: float) -> float:
    """Locks a second that callers get who wait for their answers. Raises BenchError."""
    job = Job("raftcoord", "lock", HOST, node.port, CALLERS, seconds, 0.0, "sustained")
    outcome = generate(job)
    if outcome.errors:
        raise BenchError(f"the load met errors: {outcome.errors}")
    return outcome.per_second


def served(plan: Plan, factor: float, system: System, number: int) -> Sample:
    """Locks a second that were given to those who came. Raises BenchError."""
    leader, _ = system.roles()
    rate = factor * sustained(leader, plan.seconds)
    errors: Counter[str] = Counter()
    try:
        (found,) = run_fast(measure(leader, [rate], 2 * plan.seconds, errors))
    except OSError as error:
        raise BenchError(f"callers cannot come: {error}") from error
    if system.roles()[0] is not leader:
        errors["the leader changed during the run"] += 1
    return Sample(
        len(found.seen.served) / found.seconds,
        p50=found.within(0.5),
        p99=found.within(0.99),
        refused=found.refused,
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
