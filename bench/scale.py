"""Discrete-event model of several Raft groups in one cluster: `python3 -m bench.scale [FILE.json]`.

The costs come from the benchmark results in FILE.json. Without a file, they are assumed.

- There is one group per node, or a single group on three nodes. Group g has replicas on nodes g,
  g+1 and g+2, and its leader on node g. A hash ring assigns names to groups.
- A node has one processor and handles all waiting messages in one turn. A turn has a cost per write
  and a cost per active group.
- A turn's writes share one sync, after which its messages leave. Each message takes one hop.
- A write completes when the leader and one follower have synced it. Each client sends directly to
  the leader, and sends its next request, for a new name, as soon as it has a response.
- A transaction over two groups uses two-phase commit: a prepare in each group, the decision in the
  first group, the response, and then one more write in each group.

The model ignores reads, elections, saturated networks and disks, and slow clients.
"""

from __future__ import annotations

import argparse
import sys
from collections import defaultdict
from dataclasses import dataclass
from heapq import heappop, heappush
from pathlib import Path
from random import Random
from typing import NamedTuple

from cluster import bootstrap

if __name__ == "__main__":
    bootstrap.enter("runtime")

from bench.report import results as files
from bench.report.pages import markdown, put
from bench.report.results import OURS, Results
from bench.report.tables import Grid, number
from bench.report.terminal import console, table
from bench.stats import percentile
from raftcoord.hashring import HashRing, Table

NODES = (3, 10, 100, 1_000)
ACROSS = (0.0, 0.1)
"""Shares of the requests that are transactions over two groups."""
CALLERS = 64
"""Clients per group, as in the measurement."""
HOP = 100e-6
"""Seconds from one machine to another: assumed, for one data centre."""
WARMUP = 0.06
"""Virtual seconds before the measurement."""
LEAST, MOST = 0.05, 0.5
"""Bounds of the measured virtual seconds. Larger clusters get a shorter window."""

Messages = list[tuple[str, int, "_Request | None"]]
"""Messages: the action, the group, and the request that depends on it, if any."""


@dataclass(frozen=True)
class Costs:
    """Costs in seconds.

    Attributes:
        leader: one write on the leader.
        follower: one write on a follower.
        turn: the overhead of a turn, for each group that has messages in it.
        sync: one disk sync.
    """

    leader: float
    follower: float
    turn: float
    sync: float
    source: str = "assumed"


ASSUMED = Costs(leader=130e-6, follower=60e-6, turn=100e-6, sync=150e-6)


class Scaled(NamedTuple):
    """Output of the model: requests per second, latencies in seconds, and peak processor share."""

    nodes: int
    groups: int
    across: float
    rate: float
    p50: float
    p99: float
    busiest: float


def costs(results: Results) -> Costs:
    """Derive the costs from lock cycles (two writes) with one client and with many.

    Raises:
        ValueError: the run lacks these figures.
    """
    one, many = (results.find("locks", f"leader, {callers}", OURS) for callers in (1, CALLERS))
    alone, shared = (figure.typical("cpu") if figure else None for figure in (one, many))
    if not alone or not shared or len(results.stages) != 2:
        raise ValueError(
            "this run has no lock cycles of raftcoord: python3 -m bench --only locks,stages"
        )
    leader, follower = (sum(spent.values()) for spent in results.stages.values())
    share = leader / (leader + 2 * follower)
    # These are sums over three nodes. A turn's cost is shared by its writes.
    turn = max(0.0, (alone - shared) / 2 / (1 - 1 / CALLERS))
    write = max(1.0, shared / 2 - turn / CALLERS)
    return Costs(
        leader=write * share * 1e-6,
        follower=write * (1 - share) / 2 * 1e-6,
        turn=turn / 3 * 1e-6,
        sync=results.floor.in_place * 1e-3,
        source="measured",
    )


class _Request:
    """A client's request. `phases` lists the groups to write to in each phase."""

    __slots__ = ("asked", "phases", "waiting")

    def __init__(self, asked: float, phases: list[list[int]]) -> None:
        self.asked = asked
        self.phases = phases
        self.waiting = 0


class Model:
    """A cluster in virtual time. `across` is the share of two-group transactions."""

    def __init__(self, nodes: int, groups: int, across: float, costs: Costs, seed: int = 1) -> None:
        self._nodes = nodes
        self._groups = groups
        self._end = WARMUP + min(MOST, max(LEAST, 10 / nodes))
        self._across = across
        self._costs = costs
        self._random = Random(seed)
        ring = HashRing({str(group): 1.0 for group in range(groups)}, algorithm="xxh64")
        self._owner = Table(ring).owner
        self._inbox: list[Messages] = [[] for _ in range(nodes)]
        self._working = [False] * nodes
        self._worked = [0.0] * nodes
        self._events: list[tuple[float, int, int, Messages | None]] = []
        self._count = 0
        self._now = 0.0
        self._done: list[float] = []

    def run(self) -> Scaled:
        """Run the model and measure after the warm-up."""
        for _ in range(CALLERS * self._groups):
            self._ask(self._random.random() * WARMUP / 2)
        while self._events[0][0] < self._end:
            self._now, _, node, messages = heappop(self._events)
            if messages is None:
                self._working[node] = False
            else:
                self._inbox[node] += messages
            if self._inbox[node] and not self._working[node]:
                self._turn(node)
        times, window = sorted(self._done), self._end - WARMUP
        return Scaled(
            self._nodes,
            self._groups,
            self._across,
            len(times) / window,
            percentile(times, 0.5),
            percentile(times, 0.99),
            min(1.0, max(self._worked) / window),
        )

    def _group(self) -> int:
        return int(str(self._owner(f"{self._random.getrandbits(48):x}")))

    def _ask(self, at: float) -> None:
        first = self._group()
        if self._random.random() >= self._across:
            phases = [[first]]
        else:
            both = [first, self._group()]
            phases = [both, [first], both]
        self._next_phase(_Request(at, phases), at)

    def _next_phase(self, request: _Request, at: float) -> None:
        groups = request.phases.pop(0)
        request.waiting = len(groups)
        for group in groups:
            self._send(at + HOP, group, [("write", group, request)])

    def _send(self, at: float, node: int, messages: Messages | None) -> None:
        self._count += 1
        heappush(self._events, (at, self._count, node % self._nodes, messages))

    def _turn(self, node: int) -> None:
        """Handle all waiting messages, and send the resulting ones after the sync."""
        messages, self._inbox[node] = self._inbox[node], []
        cost = self._costs.turn * len({group for _, group, _ in messages})
        outgoing: defaultdict[int, Messages] = defaultdict(list)
        for what, group, request in messages:
            if what == "write":
                cost += self._costs.leader / 2
                # The first acknowledgement commits; the second changes nothing, and is left out.
                outgoing[group + 1].append(("append", group, request))
                outgoing[group + 2].append(("append", group, None))
            elif what == "append":
                cost += self._costs.follower
                if request is not None:
                    outgoing[group].append(("acknowledged", group, request))
            else:
                cost += self._costs.leader / 2
        done = self._now + cost
        if self._now >= WARMUP:
            self._worked[node] += cost
        self._working[node] = True
        self._send(done, node, None)
        for receiver, sent in outgoing.items():
            self._send(done + self._costs.sync + HOP, receiver, sent)
        for what, _, request in messages:
            if what == "acknowledged" and request is not None:
                self._acknowledged(request, done + HOP)

    def _acknowledged(self, request: _Request, at: float) -> None:
        request.waiting -= 1
        if request.waiting:
            return
        if len(request.phases) == 2:  # prepared in both groups
            self._next_phase(request, at - HOP)
            return
        if request.asked >= 0:
            if at >= WARMUP:
                self._done.append(at - request.asked)
            self._ask(at)
            request.asked = -1.0
        if request.phases:
            self._next_phase(request, at - HOP)


def grid(found: Costs) -> Grid:
    """Run the model for all cluster sizes and return the table."""
    sizes = [(3, 1, 0.0), *((nodes, nodes, across) for nodes in NODES for across in ACROSS)]
    rows = []
    for nodes, groups, across in sizes:
        summary = Model(nodes, groups, across, found).run()
        rate = number(summary.rate)
        times = (f"{summary.p50 * 1000:.0f}", f"{summary.p99 * 1000:.0f}")
        rows.append([f"{nodes:,}", f"{groups:,}", f"{across:.0%}", rate, *times])
    return Grid(["nodes", "groups", "across two groups", "requests/s", "p50 ms", "p99 ms"], rows)


def describe_costs(found: Costs) -> str:
    """Describe the costs that the model uses."""
    return (
        f"The {found.source} costs: {found.leader * 1e6:,.0f} µs per write on the leader and "
        f"{found.follower * 1e6:,.0f} µs on each follower, {found.turn * 1e6:,.0f} µs per batch "
        f"and group, and {found.sync * 1e6:,.0f} µs per sync. The assumed one-way delay is "
        f"{HOP * 1e6:,.0f} µs."
    )


def main(argv: list[str]) -> int:
    """Print the table or write it into a page. Return 1 if the input cannot be used."""
    parser = argparse.ArgumentParser(prog="python3 -m bench.scale", description=__doc__)
    parser.add_argument("file", nargs="?", type=Path, help="JSON of a run of `python3 -m bench`")
    parser.add_argument("--report", type=Path, metavar="PAGE", help="write it into a page")
    asked = parser.parse_args(argv)
    try:
        found = costs(files.read(asked.file)) if asked.file else ASSUMED
        if asked.report:
            heads, rows = grid(found)
            rates = Grid(heads[:-2], [row[:-2] for row in rows])  # without the latencies
            put(asked.report, lambda _: [describe_costs(found), "", *markdown(rates, 0)])
        else:
            print(describe_costs(found))
            table("modelled throughput of several groups", grid(found), 0, console())
    except (OSError, ValueError) as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
