"""A fleet of imitated holders in generator processes, which report on request.

One process is not enough for a large fleet: a holder that connects has up to eight sockets.
"""

from __future__ import annotations

import asyncio
import gc
import multiprocessing
import random
import signal
import ssl
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from multiprocessing.connection import Connection
from time import monotonic, process_time
from typing import NamedTuple

from bench.errors import BenchError
from bench.load.generator import run_fast
from bench.load.idle_holders import IdleHolder
from bench.load.imitation.nodes import Fleet
from bench.load.wire import allow_connections

PER_PROCESS = 2_400
"""Most holders in a process. Their sockets fit into a limit of 20,000 open files."""
TICK = 0.1
"""Seconds between two measurements of an event loop's lag."""


class Census(NamedTuple):
    """The state of holders.

    Attributes:
        holding, lost: number of holders that have their lock, and that have had it.
        settled: number of those that have it, renew at the leader, and have their standby.
        term: the highest Raft term that a renewal has reported.
        sent: what they have sent so far; see `Fleet`.
        cpu: processor seconds of each process so far.
        least_left: the least seconds that a lease has had left since the last census.
        lag: most seconds by which a process was late since then, while it had leases to renew.
    """

    holding: int
    lost: int
    settled: int
    term: int
    sent: Counter[str]
    cpu: tuple[float, ...]
    least_left: float
    lag: float


class FleetProcesses:
    """The running processes. Their holders start with the first census.

    Args:
        addresses: "host:port" of each node.
        ca: file of the CA that signed the nodes' certificates; "" without TLS.
        rate: holders that start per second; infinite for all at once.

    Attributes:
        empty: the census before the start.
    """

    def __init__(
        self, fleet: Fleet, count: int, addresses: Sequence[str], *, ca: str, rate: float
    ) -> None:
        context = multiprocessing.get_context("spawn")
        size = -(-count // PER_PROCESS)
        self._processes, self._pipes = [], []
        for first in range(size):
            ours, theirs = context.Pipe()
            arguments = (theirs, fleet, range(first, count, size), addresses, ca, rate)
            process = context.Process(target=_main, args=arguments, daemon=True)
            process.start()
            theirs.close()
            self._processes.append(process)
            self._pipes.append(ours)
        self.empty = self._receive()  # all are ready now, so that they start together

    def census(self) -> Census:
        """Ask all processes. Raises BenchError if one has exited."""
        for pipe in self._pipes:
            with suppress(OSError):  # `_receive` reports it
                pipe.send(None)
        return self._receive()

    def _receive(self) -> Census:
        try:
            parts: list[Census] = [pipe.recv() for pipe in self._pipes]
        except (EOFError, OSError) as error:
            raise BenchError("a generator process has exited") from error
        return Census(
            holding=sum(part.holding for part in parts),
            lost=sum(part.lost for part in parts),
            settled=sum(part.settled for part in parts),
            term=max(part.term for part in parts),
            sent=sum((part.sent for part in parts), Counter()),
            cpu=tuple(seconds for part in parts for seconds in part.cpu),
            least_left=min(part.least_left for part in parts),
            lag=max(part.lag for part in parts),
        )

    def close(self) -> None:
        """End all holders."""
        for process, pipe in zip(self._processes, self._pipes, strict=True):
            process.kill()
            process.join()
            pipe.close()


def _main(
    pipe: Connection, fleet: Fleet, numbers: range, addresses: list[str], ca: str, rate: float
) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent ends this process
    gc.disable()  # a pass would stall all holders at once
    allow_connections(8 * len(numbers))
    fleet = replace(fleet, tls=ssl.create_default_context(cafile=ca) if ca else None)
    if fleet.sessions is not None:
        fleet.sessions.prepare(len(numbers))
    generator = _Generator(fleet, addresses)
    try:
        pipe.send(generator.census())
        pipe.poll(None)
        run_fast(generator.run(pipe, numbers, rate))
    except* (EOFError, ConnectionError):
        pass  # the parent has exited


class _Generator:
    """The holders of one process."""

    def __init__(self, fleet: Fleet, addresses: list[str]) -> None:
        self._fleet = fleet
        self._addresses = addresses
        self._granted: list[IdleHolder] = []
        self._lag = 0.0

    async def run(self, pipe: Connection, numbers: range, rate: float) -> None:
        """Run the holders, and respond to each message with a census."""
        async with asyncio.TaskGroup() as group:
            for number in numbers:
                group.create_task(self._hold(f"h{number}", delay=number / rate))
            while True:
                if pipe.poll():
                    pipe.recv()
                    pipe.send(self.census())
                due, has_leases = monotonic() + TICK, bool(self._granted)
                await asyncio.sleep(TICK)
                if has_leases:
                    self._lag = max(self._lag, monotonic() - due)

    async def _hold(self, name: str, delay: float) -> None:
        await asyncio.sleep(delay)
        holder = IdleHolder(name, self._fleet, random.sample(self._addresses, len(self._addresses)))
        await holder.acquire()
        self._granted.append(holder)
        await holder.hold()

    def census(self) -> Census:
        """Return the state of the holders, and begin a new period for its extremes."""
        holding = [holder for holder in self._granted if holder.left() > 0]
        least_left = self._fleet.ttl
        for holder in holding:
            least_left = min(least_left, holder.least_left, holder.left())
            holder.least_left = self._fleet.ttl
        lag, self._lag = self._lag, 0.0
        return Census(
            holding=len(holding),
            lost=len(self._granted) - len(holding),
            settled=sum(holder.nodes.is_settled() for holder in holding),
            term=max((holder.term for holder in self._granted), default=0),
            sent=self._fleet.sent,
            cpu=(process_time(),),
            least_left=least_left,
            lag=lag,
        )
