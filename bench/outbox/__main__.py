"""A backlog and an outage, with three nodes, three workers and PostgreSQL, all with defaults.

`backlog` commits all rows at once, first a tenth of them and then, on new servers, all. Every order
must be charged and none cancelled, and a run may cost at most 1.2 times one of the smaller backlog.

`outage` lets the orders arrive while the provider is down, and then lets the provider return. Every
order must finish, and no lock of another program may fail. A run that has failed often waits up to
five minutes for its next attempt.

In both, the unfinished runs must stay within their window.

`waits` needs only the nodes. It brings all orders to a wait, and then kills and restarts the leader
and each other node. Every run must still wait, and an idle node must have no more work than before.

The exit status is 1 if a promise is broken, and 2 if the benchmark cannot run.
"""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from time import monotonic, sleep
from typing import Final

from cluster import bootstrap

if __name__ == "__main__":
    bootstrap.enter("runtime")

from bench.folders import DATA, data_folder
from bench.outbox import waits as waiting_runs
from bench.outbox.bystander import taking_locks
from bench.outbox.site import Reading, Site, site_in
from raftcoord.local.errors import ClusterError

MAX_RATIO: Final = 1.2
"""The processor time of a run in the whole backlog, divided by that in a tenth of it."""
READING_INTERVAL: Final = 1.0
PROGRESS_INTERVAL: Final = 10.0
"""Seconds."""


class Watch:
    """The readings of one case.

    Args:
        limit: seconds after which the case has failed.

    Attributes:
        broken: the promises that the case has broken.
    """

    def __init__(self, name: str, site: Site, limit: float) -> None:
        self.broken: list[str] = []
        self._name = name
        self._site = site
        self._limit = limit
        self._term = site.term()
        self._latest = self._peak = site.read()
        self._has_exceeded_window = False
        self._began = self._noted = monotonic()

    @property
    def seconds(self) -> float:
        return monotonic() - self._began

    def pause(self) -> Reading:
        """Wait, and return a new reading."""
        sleep(READING_INTERVAL)
        before, latest = self._latest, self._site.read()
        self._latest = latest
        # The window shrinks as reports take space, so it binds only when a run begins.
        if latest.unfinished > self._peak.unfinished:
            self._peak = latest._replace(window=max(before.window, latest.window))
            self._has_exceeded_window |= self._peak.unfinished > self._peak.window
        if monotonic() >= self._noted + PROGRESS_INTERVAL:
            self._noted = monotonic()
            provider = self._site.provider
            print(
                f"... {self._name}, {self.seconds:.0f} s: {self._site.orders} orders, "
                f"{provider.count('charged')} charged, {provider.count('failed')} failed attempts, "
                f"{latest.unfinished} unfinished, window {latest.window}",
                file=sys.stderr,
            )
        return latest

    def drain(self) -> None:
        """Wait until the outbox is empty and all runs have finished."""
        site = self._site
        # The second reading covers a row that was relayed between the first and the query.
        while self.pause().unfinished or not site.is_outbox_empty() or site.read().unfinished:
            if self.seconds > self._limit:
                self.broken.append(f"the orders have not finished after {self._limit:g} s")
                return

    def conclude(self, *, may_time_out: bool) -> None:
        """Print and check what has become of the orders."""
        site, peak = self._site, self._peak
        cancelled = site.provider.orders("refunded")
        paid = site.provider.orders("charged") - cancelled
        if missing := set(range(1, site.orders + 1)) - paid - cancelled:
            self.broken.append(f"{len(missing)} orders were neither paid nor cancelled")
        if cancelled and not may_time_out:
            self.broken.append(f"{len(cancelled)} orders were cancelled by their timeout")
        if self._has_exceeded_window:
            self.broken.append("the unfinished runs exceeded their window")
        print(
            f"{self._name}: of {site.orders} orders, {len(paid)} were paid and {len(cancelled)} "
            f"timed out, in {self.seconds:.0f} s and {site.term() - self._term} elections\n"
            f"  at most {peak.unfinished} runs were unfinished, in a window of {peak.window}"
        )


@contextmanager
def _new_site(options: argparse.Namespace) -> Iterator[Site]:
    with (
        data_folder(options.data, anywhere=options.anywhere) as folder,
        site_in(folder, budget=options.budget << 20) as site,
    ):
        yield site


def _one_backlog(rows: int, options: argparse.Namespace) -> tuple[float, list[str]]:
    """Return the processor seconds of a run, and the broken promises."""
    with _new_site(options) as site:
        watch = Watch(f"backlog of {rows}", site, options.limit)
        before = site.add_orders(rows)
        watch.drain()
        costs = {name: (it - before[name]) / rows for name, it in site.processor_seconds().items()}
        watch.conclude(may_time_out=False)
    parts = ", ".join(f"{name} {1_000 * cost:.2f}" for name, cost in costs.items())
    print(f"  CPU ms per run: {1_000 * sum(costs.values()):.2f} ({parts})", flush=True)
    return sum(costs.values()), watch.broken


def backlog(options: argparse.Namespace) -> list[str]:
    """Measure both backlogs, and return the broken promises."""
    small, broken_in_small = _one_backlog(options.rows // 10, options)
    large, broken = _one_backlog(options.rows, options)
    print(f"a run costs {large / small:.2f} times one in the smaller backlog")
    if large / small > MAX_RATIO:
        broken.append(f"a run costs more than {MAX_RATIO} times one in the smaller backlog")
    return broken_in_small + broken


def outage(options: argparse.Namespace) -> list[str]:
    """Let the orders arrive evenly during an outage, and return the broken promises."""
    with _new_site(options) as site, taking_locks(site.nodes) as locks:
        watch = Watch("outage", site, options.limit)
        site.provider.fail()
        while site.orders < options.rows:
            share = min((watch.seconds + READING_INTERVAL) / options.down, 1)
            site.add_orders(round(share * options.rows) - site.orders)
            watch.pause()
        site.provider.recover()
        print(f"... the provider returns after {watch.seconds:.0f} s", file=sys.stderr)
        watch.drain()
        watch.conclude(may_time_out=True)
        failed = site.provider.count("failed")
    print(
        f"  {failed} attempts failed; {len(locks.errors)} of another program's "
        f"{len(locks.seconds)} locks failed, and the slowest took {max(locks.seconds):.2f} s"
    )
    if not failed:
        watch.broken.append("no attempt has met the outage; raise --down")
    if locks.errors:
        watch.broken.append(f"another program's lock failed: {locks.errors[0]}")
    return watch.broken


def waits(options: argparse.Namespace) -> list[str]:
    """Let all orders wait for a signal, and return the broken promises."""
    with data_folder(options.data, anywhere=options.anywhere) as folder:
        return waiting_runs.measure(folder, options.rows, PROGRESS_INTERVAL)


CASES: Final = {
    "backlog": (backlog, 200_000),
    "outage": (outage, 400_000),
    "waits": (waits, 100_000),
}
"""Each case, and its default number of rows."""


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python3 -m bench.outbox",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("case", choices=CASES)
    add("rows", type=int, nargs="?", help="orders (backlog 200000, outage 400000, waits 100000)")
    add("--down", type=float, default=300, help="seconds of the outage (300)")
    add("--limit", type=float, default=3_600, help="seconds for each set of orders (3600)")
    add("--budget", type=int, default=0, help="MiB of memory, so that fewer rows fill the window")
    add("--data", type=Path, default=DATA, help="parent of the servers' data folders")
    add("--anywhere", action="store_true", help="allow --data to be held in memory")
    options = parser.parse_args(arguments)
    if options.rows is None:
        _, options.rows = CASES[options.case]
    if options.rows < 10 or min(options.down, options.limit) <= 0 or options.budget < 0:
        parser.error("there must be at least 10 rows, and the times and budget must be positive")
    return options


def main(arguments: Sequence[str]) -> int:
    """Run one case, and return the exit status."""
    options = _parse(arguments)
    case, _ = CASES[options.case]
    try:
        broken = case(options)
    except ClusterError as error:
        print(f"bench: {error}", file=sys.stderr)
        return 2
    for promise in broken:
        print(f"BROKEN: {promise}")
    return int(bool(broken))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    sys.exit(main(sys.argv[1:]))
