"""The cost of idle lock holders, and their leases in a failover: `python3 -m bench.fleet 5000`.

It measures the figures in docs/operate/capacity.md. Each holder has its own connection and session.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import random
import signal
import sys
from collections import Counter
from collections.abc import Sequence
from time import monotonic
from typing import NamedTuple

from cluster import bootstrap

if __name__ == "__main__":
    bootstrap.enter("runtime")

from bench.folders import DATA, data_folder
from bench.load.generator import run_fast
from bench.load.idle_holders import IdleHolder
from bench.load.wire import allow_connections
from bench.systems.nodes import HOST, Node, System, running
from bench.systems.raftcoord import Raftcoord
from raftcoord.client.leases import renewal_interval
from raftcoord.incremental import batches

AT_ONCE = 100
"""Holders that start together."""


class Figures(NamedTuple):
    """The result of a run.

    Attributes:
        core: share of one core that the leader has used before its failure.
        memory: MiB by which the holders have made it grow.
        idle, failover: what the holders have sent before and after the failure.
        lost: number of lost leases.
        least_left: the least seconds that a lease has had left.
    """

    core: float
    memory: float
    idle: Counter[str]
    failover: Counter[str]
    lost: int
    least_left: float


async def measure(
    system: System, count: int, ttl: float, seconds: float, fault: signal.Signals
) -> Figures:
    """Let holders idle for `seconds`, then send the leader a signal. Raises OSError."""
    leader, followers = system.roles()
    memory, sent = leader.child.resident_with_children(), Counter[str]()
    holders = [IdleHolder(f"h{n}", ttl, _addresses(leader, followers), sent) for n in range(count)]
    async with asyncio.TaskGroup() as group:
        tasks = []
        for some in batches(holders, AT_ONCE):
            await asyncio.gather(*(holder.acquire() for holder in some))
            tasks += [group.create_task(holder.hold()) for holder in some]
        await asyncio.sleep(renewal_interval(ttl))
        sent.clear()
        began, used = monotonic(), leader.child.cpu_seconds()
        await asyncio.sleep(seconds)
        core = (leader.child.cpu_seconds() - used) / (monotonic() - began)
        memory, idle = leader.child.resident_with_children() - memory, sent.copy()
        leader.child.signal(fault)
        await asyncio.sleep(max(seconds, ttl))
        left = [min(holder.least_left, holder.left()) for holder in holders]
        for task in tasks:
            task.cancel()
    return Figures(core, memory, idle, sent - idle, sum(one <= 0 for one in left), min(left))


def _addresses(leader: Node, followers: list[Node]) -> list[str]:
    return [f"{HOST}:{node.port}" for node in (leader, *random.sample(followers, len(followers)))]


def main(arguments: Sequence[str]) -> int:
    """Print the figures. Return 1 if a lease was lost."""
    parser = argparse.ArgumentParser(prog="python3 -m bench.fleet", description=__doc__)
    parser.add_argument("holders", type=int)
    parser.add_argument("--ttl", type=float, default=15, help="seconds of each lease")
    parser.add_argument("--seconds", type=float, default=30, help="before and after the failure")
    parser.add_argument("--silent", action="store_true", help="freeze the leader; do not kill it")
    options = parser.parse_args(arguments)
    if options.holders < 1 or not (options.seconds > 0 and 2 <= options.ttl <= 3_600):
        parser.error("the holders and the seconds must be more than 0, and the ttl 2 to 3600")
    allow_connections(options.holders + AT_ONCE)
    fault = signal.SIGSTOP if options.silent else signal.SIGKILL
    with data_folder(DATA) as folder, running([system := Raftcoord(folder / "nodes")]):
        found = run_fast(measure(system, options.holders, options.ttl, options.seconds, fault))
    print(f"leader: {found.core:.1%} of a core, {found.memory:.0f} MiB more than without holders")
    print(f"sent while idle: {dict(found.idle)}\nsent after the failure: {dict(found.failover)}")
    print(f"lost leases: {found.lost}; the closest had {max(found.least_left, 0):.1f} s left")
    return int(found.lost > 0)


if __name__ == "__main__":
    gc.disable()  # a pass would stall all holders at once
    sys.exit(main(sys.argv[1:]))
