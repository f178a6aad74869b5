"""Idle lock holders that start at once, and then meet a failure: `python3 -m bench.fleet 5000`.

Each holder has its own connections and session. Once all renew at the leader and have a standby,
the command measures the nodes' load, and kills the leader. It exits with 1 if a lease is lost, or
if the start causes an election or does not end.

The process that simulates the holders can itself be overloaded, and then loses leases although the
cluster is fine. If the output says that the generator was a limit, try again with fewer holders.
"""

from __future__ import annotations

import argparse
import math
import signal
import ssl
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from time import monotonic, sleep

from cluster import bootstrap

if __name__ == "__main__":
    bootstrap.enter("runtime")

from bench.errors import BenchError
from bench.folders import DATA, data_folder
from bench.load.fleet_processes import Census, FleetProcesses
from bench.load.imitation.key_exchange import negotiated_group
from bench.load.imitation.nodes import Fleet
from bench.machine_info import processor_times
from bench.report.fleet_phase import Phase, Reading
from bench.systems.nodes import HOST, Node, System, running
from bench.systems.raftcoord import Raftcoord
from bench.systems.restarts import restart_each_node
from bench.systems.tls import TlsRaftcoord
from raftcoord.client.transport.standby import SPREAD

SETTLE_TIMEOUT = 4 * SPREAD[1]
"""Seconds for the holders to move to the leader, and then to open their standbys."""
PROGRESS_INTERVAL = 10.0
"""Seconds between two lines of progress."""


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
        addresses = [f"{HOST}:{node.port}" for node in self.nodes]
        self._holders = FleetProcesses(fleet, count, addresses, ca=system.ca, rate=rate)
        self._latest = self._read(self._holders.empty._replace(term=system.term()))

    def close(self) -> None:
        """End the holders and the nodes. A frozen node would delay a graceful stop."""
        self._holders.close()
        for node in self.nodes:
            node.child.kill()

    def start(self, *, settles: bool = True) -> Phase:
        """Start the holders, and wait until they have their locks.

        Args:
            settles: also wait until they are at the leader and have their standbys.
        """
        phase = self.settle("start") if settles else self._acquire()
        if phase.elections:
            phase.failures.append("an election took place")
        return phase

    def _acquire(self) -> Phase:
        def has_ended(census: Census) -> bool:
            return census.holding + census.lost == self._count

        deadline = monotonic() + self._timeout
        phase = self._watch("start", lambda census: has_ended(census) or monotonic() > deadline)
        if not has_ended(phase.end):
            phase.failures.append(f"only {phase.end.holding} holders have their locks")
        return phase

    def settle(self, name: str) -> Phase:
        """Wait until each holder is settled, or has lost its lease."""

        def is_settled(census: Census) -> bool:
            has_renewed = census.term > 0 or not census.holding
            return census.settled + census.lost == self._count and has_renewed

        deadline = monotonic() + self._timeout
        phase = self._watch(name, lambda census: is_settled(census) or monotonic() > deadline)
        if not is_settled(phase.end):
            phase.failures.append(f"only {phase.end.settled} holders have settled")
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
            phase.failures.append(str(error))
        return phase

    def _watch(self, name: str, is_over: Callable[[Census], bool]) -> Phase:
        """Take a reading every second, until the phase is over."""
        phase = Phase(name, [self._latest])
        noted = monotonic()
        while True:
            sleep(1)
            self._latest = self._read(self._holders.census())
            phase.readings.append(self._latest)
            if is_over(census := phase.end):
                return phase
            if monotonic() >= noted + PROGRESS_INTERVAL:
                noted = monotonic()
                _note(
                    f"{name}, {phase.seconds:.0f} s: {census.holding} hold, {census.settled} are "
                    f"settled, {census.lost} have lost; the longest lag is {phase.lag:.1f} s"
                )

    def _read(self, census: Census) -> Reading:
        nodes = [node.child.cpu_seconds() for node in self.nodes]
        return Reading(monotonic(), census, nodes, processor_times())


def _phases(system: System, run: Run, options: argparse.Namespace) -> Iterator[Phase]:
    empty = [node.child.resident_with_children() for node in run.nodes]
    yield (start := run.start(settles=not options.start_only))
    if all_hold := [it.at for it in start.readings if it.census.holding == options.holders]:
        print(f"  all had their locks after {all_hold[0] - start.readings[0].at:.0f} s")
    yield run.idle(options.seconds)
    if options.start_only:
        return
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
    parser.add_argument("holders", type=int, help="number of simulated clients")
    parser.add_argument("--ttl", type=float, default=15, help="seconds of each lease")
    parser.add_argument("--seconds", type=float, default=30, help="before and after each failure")
    parser.add_argument("--rate", type=float, default=math.inf, help="starts per second")
    flag("--start-only", help="end --seconds after all have their locks")
    flag("--rolling", help="restart each node as the runbook says; do not kill the leader")
    flag("--silent", help="freeze the leader; do not kill it")
    flag("--twice", help="let the next leader fail too")
    flag(
        "--tls",
        help="for clients and between the nodes; compare only runs that print the same key "
        "exchange, which determines the cost of a handshake",
    )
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
                print(phase.describe(), flush=True)
                has_failed |= bool(phase.lost or phase.failures)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
