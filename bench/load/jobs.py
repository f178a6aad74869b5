"""Input, counters and output of the load generator."""

from __future__ import annotations

import asyncio
from array import array
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Protocol

DRAIN = 10.0
"""Seconds to wait for responses after the window."""
PAUSE = 0.02
"""Seconds before a retry, so that errors do not add load."""
CONNECT = 10.0
"""Timeout for connecting and setup, in seconds."""
EMPTY_WINDOW = "nothing was answered inside the window"


@dataclass(frozen=True)
class Job:
    """One measurement.

    Args:
        system: name of the measured system.
        operation: see `bench.load.dialects`; with `client`, see `bench.load.clients`.
        port: the node's port on `host`.
        callers: number of concurrent operations.
        seconds: length of the window.
        warmup: seconds before the window.
        prefix: prefix of caller and lock names.
        client: use the system's Python client instead of plain HTTP.
        threads: with `client`, use the blocking client and one thread per caller.
        ca: file of the CA that signed the node's certificate; "" for HTTP without TLS.
        authorization: value of the Authorization header; "" for none.
        keyed: give each HTTP request a new idempotency key and a proxy's headers.
        protocol: for an operation on keys, one of `bench.load.keys.PROTOCOLS`; else "".
        keys: with `protocol`, or for a client's list, the number of stored keys.
        other_ports: ports of further nodes. The HTTP callers are spread evenly over all nodes.
        rate: operations that arrive per second, see `bench.load.paced`; 0 for a closed loop.
    """

    system: str
    operation: str
    host: str
    port: int
    callers: int
    seconds: float
    warmup: float
    prefix: str
    client: bool = False
    threads: bool = False
    ca: str = ""
    authorization: str = ""
    protocol: str = ""
    keys: int = 0
    other_ports: Sequence[int] = ()
    rate: float = 0.0
    keyed: bool = False


@dataclass(frozen=True)
class Outcome:
    """Result of a job. Latencies are milliseconds per operation.

    Attributes:
        operations: number completed inside the window.
        total: number completed, including those before and after the window.
        processor: share of one core that the generator used inside the window.
        refused: number of requests rejected as overloaded.
        errors: count for each reason.
        handovers, longest_wait: see `Tally.grant`; only with `Job.client`.
    """

    operations: int
    total: int
    seconds: float
    p50: float
    p99: float
    longest: float
    processor: float
    refused: int
    errors: dict[str, int]
    handovers: int = 0
    longest_wait: float = 0.0

    @property
    def per_second(self) -> float:
        return self.operations / self.seconds


@dataclass
class Tally:
    """Counters shared by all callers of a job."""

    open: bool = False
    over: bool = False
    total: int = 0
    refused: int = 0
    latencies: array[float] = field(default_factory=lambda: array("d"))
    errors: Counter[str] = field(default_factory=Counter)
    holder: object = None
    handovers: int = 0
    longest_wait: float = 0.0

    def grant(self, caller: object, waited: float) -> None:
        """Count a grant of the lock for which all callers contend, after `waited` seconds.

        A hand-over is a grant inside the window to another caller than the previous one. Waits also
        count after the window, because a starved caller gets the lock only once the others stop.
        """
        if self.open and caller is not self.holder:
            self.handovers += 1
        if self.open or self.over:
            self.longest_wait = max(self.longest_wait, waited)
        self.holder = caller

    def add(self, seconds: float) -> None:
        """Count a completed operation."""
        self.total += 1
        if self.open:
            self.latencies.append(seconds)


class Caller(Protocol):
    """A caller, which repeats its operation until `Tally.over` is set."""

    done: asyncio.Future[None]

    async def connect(self) -> None:
        """Prepare for the first operation. Raises OSError or TimeoutError."""

    def begin(self) -> None:
        """Start the first operation."""

    def close(self) -> None:
        """Disconnect without waiting for pending requests."""
