"""Idle lock holders that start at once, and then meet a failure: `python3 -m bench.fleet 5000`.

It measures the figures in docs/operate/capacity.md. Each holder has its own connections and
session. It exits with 1 if a lease is lost, or if the start causes an election or does not end.
"""

from __future__ import annotations

import argparse
import math
import os
import signal
import ssl
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from time import monotonic, sleep
from typing import NamedTuple

from cluster import bootstrap

if __name__ == "__main__":
    bootstrap.enter("runtime")

from bench.errors import BenchError
from bench.folders import DATA, data_folder
from bench.load.fleet_processes import Census, FleetProcesses
from bench.load.holder_nodes import Fleet
from bench.systems.key_exchange import negotiated_group
from bench.systems.nodes import HOST, Node, System, running
from bench.systems.raftcoord import Raftcoord
from bench.systems.restarts import restart_each_node
from bench.systems.tls import TlsRaftcoord
from raftcoord.client.transport.standby import PONG_TIMEOUT, SPREAD

SETTLE_TIMEOUT = 4 * SPREAD[1]
"""Seconds for the holders to move to the leader, and then to open their standbys."""
PROGRESS_INTERVAL = 10.0
"""Seconds between two lines of progress."""
LAG_LIMIT = PONG_TIMEOUT
"""Seconds of a generator's lag that can make its holders give up on a healthy node."""
FULL = 0.9
"""Share of a core, or of the machine, from which it counts as fully used."""


class Phase(NamedTuple):
    """The figures of one part of a run.

    Attributes:
        end: the last census. Its `least_left` and `lag` cover the whole phase.
        lost: number of leases lost in this phase.
        elections: number of Raft terms that began.
        sent: what the holders have sent.
        nodes: the share of a core that each node has used, the first leader first.
        generators: the same for each generator process.
        all_held_after: seconds until each holder had got its lock; None if one has not.
        failures: the expectations that it has missed, besides lost leases.
    """

    name: str
    seconds: float
    end: Census
    lost: int
    elections: int
    sent: Counter[str]
    nodes: list[float]
    generators: list[float]
    all_held_after: float | None
    failures: tuple[str, ...] = ()


class Run:
    """A cluster and its holders, which start with the first phase.

    Args:
        rate: holders that start per second; infinite for all at once.
    """

    def __init__(self, system: System, fleet: Fleet, count: int, rate: float = math.inf) -> None:
        leader, followers = system.roles()
        self.nodes = (leader, *followers)
        self._system = system
        self._ttl = fleet.ttl
        self._count = count
        self._timeout = count / rate + SETTLE_TIMEOUT
        self._term = system.term()
        self._lost = 0
        addresses = [f"{HOST}:{node.port}" for node in self.nodes]
        self._holders = FleetProcesses(fleet, count, addresses, ca=system.ca, rate=rate)

    def close(self) -> None:
        """End the holders and the nodes. A frozen node would delay a graceful stop."""
        self._holders.close()
        for node in self.nodes:
            node.child.kill()

    def start(self) -> Phase:
        """Start the holders, and wait until they are at the leader and have their standbys."""
        phase = self.settle("start")
        if phase.elections:
            return phase._replace(failures=(*phase.failures, "an election took place"))
        return phase

    def settle(self, name: str) -> Phase:
        """Wait until each holder is settled, or has lost its lease."""

        def is_settled(census: Census) -> bool:
            has_renewed = census.term > 0 or not census.holding
            return census.settled + census.lost == self._count and has_renewed

        deadline = monotonic() + self._timeout
        phase = self._watch(name, lambda census: is_settled(census) or monotonic() > deadline)
        if not is_settled(phase.end):
            return phase._replace(failures=(f"only {phase.end.settled} holders have settled",))
        return phase

    def idle(self, seconds: float, name: str = "idle") -> Phase:
        """Let the holders renew."""
        end = monotonic() + seconds
        return self._watch(name, lambda _: monotonic() >= end)

    def fail(self, leader: Node, fault: signal.Signals, seconds: float) -> Phase:
        """Send a signal to the leader, and wait for `seconds`, but at least for a ttl."""
        leader.child.signal(fault)
        return self.idle(max(seconds, self._ttl), f"leader gets {fault.name}")

    def restart(self, seconds: float) -> Phase:
        """Restart each node, and wait as `fail` does. Raises BenchError."""

        def restart_and_wait() -> None:
            restart_each_node(self._system, self.nodes[::-1], _note)
            sleep(max(seconds, self._ttl))

        with ThreadPoolExecutor(1) as thread:
            restart = thread.submit(restart_and_wait)
            phase = self._watch("rolling restart", lambda _: restart.done())
        try:
            restart.result()
        except BenchError as error:
            return phase._replace(failures=(str(error),))
        return phase

    def _watch(self, name: str, is_over: Callable[[Census], bool]) -> Phase:
        """Take a census every second, until the phase is over."""
        first = census = self._holders.census()
        began = noted = monotonic()
        used, cpu = self._cpu(), [0.0] * len(self.nodes)
        least_left, lag, all_held_after = first.least_left, first.lag, None
        while True:
            sleep(1)
            census, before, used = self._holders.census(), used, self._cpu()
            # The processor time of a restarted node begins at 0.
            cpu = [sum_ + max(b - a, 0) for sum_, a, b in zip(cpu, before, used, strict=True)]
            least_left, lag = min(least_left, census.least_left), max(lag, census.lag)
            seconds = monotonic() - began
            if all_held_after is None and census.holding + census.lost == self._count:
                all_held_after = seconds
            if is_over(census):
                break
            if monotonic() >= noted + PROGRESS_INTERVAL:
                noted = monotonic()
                _note(
                    f"{name}, {seconds:.0f} s: {census.holding} hold, {census.settled} are settled,"
                    f" {census.lost} have lost; longest lag {lag:.1f} s"
                )
        term, self._term = self._term, max(self._term, census.term)
        lost, self._lost = census.lost - self._lost, census.lost
        return Phase(
            name=name,
            seconds=seconds,
            end=census._replace(least_left=least_left, lag=lag),
            lost=lost,
            elections=self._term - term,
            sent=census.sent - first.sent,
            nodes=[one / seconds for one in cpu],
            generators=[(b - a) / seconds for a, b in zip(first.cpu, census.cpu, strict=True)],
            all_held_after=all_held_after,
        )

    def _cpu(self) -> list[float]:
        return [node.child.cpu_seconds() for node in self.nodes]


def generator_limit(phase: Phase, cores: int) -> str | None:
    """Return why the load generator may have changed a phase's outcome, or None."""
    if phase.end.lag >= LAG_LIMIT:
        return f"it was {phase.end.lag:.1f} s late, which can cost leases"
    if max(phase.generators) >= FULL:
        return "it filled a core, so real clients would have asked faster"
    if sum(phase.generators) + sum(phase.nodes) >= FULL * cores:
        return f"it filled all {cores} cores together with the nodes, which slows both"
    return None


def describe(phase: Phase) -> str:
    """Return the figures of a phase, and its verdict."""
    failures = [f"{phase.lost} leases were lost"] * bool(phase.lost) + list(phase.failures)
    limit = generator_limit(phase, os.cpu_count() or 1)
    leader, *followers = (f"{share:.1%}" for share in phase.nodes)
    closest = 0 if phase.lost else phase.end.least_left
    return (
        f"{phase.name}, {phase.seconds:.0f} s: "
        f"{'FAILED: ' + '; '.join(failures) if failures else 'passed'}\n"
        f"  {phase.end.holding} hold; lost leases: {phase.lost}; the closest had {closest:.1f} s "
        f"left; elections: {phase.elections}\n"
        f"  sent: {dict(phase.sent)}\n"
        f"  share of a core: first leader {leader}, other nodes {' and '.join(followers)}, "
        f"generator {sum(phase.generators):.1%}\n"
        + (
            f"  the generator was a limit: {limit}"
            if limit
            else f"  the generator was no limit: it was at most {phase.end.lag:.1f} s late"
        )
    )


def _phases(system: System, run: Run, options: argparse.Namespace) -> Iterator[Phase]:
    empty = [node.child.resident_with_children() for node in run.nodes]
    yield (start := run.start())
    if start.all_held_after is not None:
        print(f"  each holder had got its lock after {start.all_held_after:.0f} s")
    if options.start_only:
        return
    yield run.idle(options.seconds)
    leader, *followers = (
        f"{node.child.resident_with_children() - before:.0f}"
        for node, before in zip(run.nodes, empty, strict=True)
    )
    print(f"  MiB more than without holders: {leader}, other nodes {' and '.join(followers)}")
    if options.rolling:
        yield run.restart(options.seconds)
        return
    fault = signal.SIGSTOP if options.silent else signal.SIGKILL
    yield run.fail(failed := system.settle(), fault, options.seconds)
    if options.twice:
        failed.child.kill()
        failed.child.wait()
        failed.child.start()
        yield run.settle("recovery")
        yield run.fail(system.settle(), fault, options.seconds)


def _note(text: str) -> None:
    print(f"... {text}", file=sys.stderr)


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m bench.fleet", description=__doc__)
    flag = partial(parser.add_argument, action="store_true")
    parser.add_argument("holders", type=int)
    parser.add_argument("--ttl", type=float, default=15, help="seconds of each lease")
    parser.add_argument("--seconds", type=float, default=30, help="before and after each failure")
    parser.add_argument("--rate", type=float, default=math.inf, help="starts per second")
    flag("--start-only", help="end after the start")
    flag("--rolling", help="restart each node as the runbook says; do not kill the leader")
    flag("--silent", help="freeze the leader; do not kill it")
    flag("--twice", help="let the next leader fail too")
    flag("--tls", help="for clients and between the nodes")
    flag("--no-standby", help="imitate clients without one")
    options = parser.parse_args(arguments)
    if not (min(options.holders, options.seconds, options.rate) > 0 and 2 <= options.ttl <= 3_600):
        parser.error("the holders, seconds and rate must be more than 0, and the ttl 2 to 3600")
    if options.start_only + options.rolling + (options.silent or options.twice) > 1:
        parser.error("choose one of --start-only, --rolling, and --silent or --twice")
    return options


def main(arguments: Sequence[str]) -> int:
    """Print the figures of each phase. Return 1 if one has failed."""
    options = _parse(arguments)
    kind = TlsRaftcoord if options.tls else Raftcoord
    fleet = Fleet(options.ttl, has_standbys=not options.no_standby)
    has_failed = False
    with data_folder(DATA) as folder, running([system := kind(folder / "nodes")]):
        security = "without TLS"
        if options.tls:
            context = ssl.create_default_context(cafile=system.ca)
            group = negotiated_group(system.nodes[0].port, context)
            security = f"with TLS; key exchange: {group} ({ssl.OPENSSL_VERSION})"
        print(f"{options.holders} holders {security}", flush=True)
        with closing(Run(system, fleet, options.holders, options.rate)) as run:
            for phase in _phases(system, run, options):
                print(describe(phase), flush=True)
                has_failed |= bool(phase.lost or phase.failures)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
