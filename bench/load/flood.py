"""Lock cycles from callers that never back off, for overloading a node.

Each caller has its own connection and lock. Requests are counted, not cycles: thousands of callers
move in step, so a short window can hold many more acquires than releases.
"""

from __future__ import annotations

import asyncio
import copy
import itertools
import math
import ssl
from collections import Counter, deque
from dataclasses import dataclass, field
from time import perf_counter

from bench.load.dialects import Conversation, Dialect, UnexpectedResponse
from bench.load.jobs import CONNECT
from bench.load.wire import Connection
from raftcoord.shared.incremental import batches

STEP = 0.002
"""Seconds between checks for new arrivals and overdue responses."""
REJECTIONS = frozenset((429, 503))
_NAMES = itertools.count()


@dataclass
class Window:
    """The responses within one period.

    Attributes:
        served: seconds from sending to response, for each successful request.
        rejected: number of requests that got 429 or 503.
        errors: count for each other response, and for each reason why connecting failed.
    """

    seconds: float = 0.0
    served: list[float] = field(default_factory=list)
    rejected: int = 0
    errors: Counter[str] = field(default_factory=Counter)

    @property
    def cycles_per_second(self) -> float:
        return len(self.served) / 2 / self.seconds


class _Caller:
    """One connection, with its current lock cycle."""

    def __init__(self, flood: Flood, dialect: Dialect) -> None:
        self._flood = flood
        self._dialect = copy.copy(dialect)
        self._operation = self._dialect.operations["lock"]
        self._cycle: Conversation
        self._change_lock()
        self.connection = Connection(self._on_response, lambda reason: flood.replace(self))

    def begin(self) -> None:
        self._cycle = self._operation()
        self._send(next(self._cycle))

    def _change_lock(self) -> None:
        self._dialect.rename(f"flood-{next(_NAMES)}")
        self._may_hold = False

    def _send(self, request: bytes) -> None:
        self._flood.sent[self] = perf_counter()
        self.connection.send(request)

    def _on_response(self, status: int, body: bytes) -> None:
        window, sent = self._flood.window, self._flood.sent.pop(self, None)
        if sent is None:  # a node may respond unasked before it closes an idle connection
            return
        if status == 200:
            window.served.append(perf_counter() - sent)
        try:
            self._send(self._cycle.send((status, body)))
        except StopIteration:
            self._may_hold = False
        except UnexpectedResponse as error:
            if status in REJECTIONS:
                window.rejected += 1
            else:
                window.errors[str(error)] += 1
            if self._may_hold or not error.busy:
                self._change_lock()
        else:
            self._may_hold = True
            return
        self._flood.free(self)


class Flood:
    """A pool of callers of one node.

    Args:
        dialect: the callers' requests, after its setup. With etcd, all callers share its lease.
        rate: cycles that arrive per second; 0 if each caller begins its next cycle at once.
        patience: seconds after which a caller abandons its request and reconnects.
        tls: the context for the connections; None for plain text.
    """

    def __init__(
        self,
        dialect: Dialect,
        rate: float = 0,
        patience: float = math.inf,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self._tls = tls
        self._dialect = dialect
        self._rate = rate
        self._patience = patience
        self._callers: set[_Caller] = set()
        self._idle: deque[_Caller] = deque()
        self._connecting: set[asyncio.Task[None]] = set()
        self._due = 0.0
        """Number of cycles that have arrived and wait for an idle caller."""
        self.sent: dict[_Caller, float] = {}
        """When each pending request was sent, oldest first."""
        self.window = Window()

    async def connect(self, callers: int) -> None:
        """Open the connections. Raises OSError."""
        for batch in batches(range(callers), 100):
            await asyncio.wait_for(asyncio.gather(*(self._add() for _ in batch)), CONNECT)

    async def run(self, seconds: float) -> Window:
        """Send requests for this long. Pending ones count in the next call, if there is one."""
        begun = now = perf_counter()
        while now < begun + seconds:
            await asyncio.sleep(STEP)
            last, now = now, perf_counter()
            self._due += (now - last) * self._rate if self._rate else math.inf
            while self._idle and self._due >= 1:
                self.free(self._idle.popleft())
            while self.sent and self.sent[oldest := next(iter(self.sent))] < now - self._patience:
                self.replace(oldest)
        window, self.window = self.window, Window()
        window.seconds = now - begun
        return window

    def free(self, caller: _Caller) -> None:
        """Give a caller the next cycle that is due, or return it to the pool."""
        if self._due < 1:
            self._idle.append(caller)
        elif caller in self._callers:  # its connection may have ended while it was idle
            self._due -= 1
            caller.begin()

    def replace(self, caller: _Caller) -> None:
        """Close a caller's connection, and connect a new caller."""
        caller.connection.close()
        self._callers.discard(caller)
        self.sent.pop(caller, None)
        task = asyncio.create_task(self._add())
        self._connecting.add(task)
        task.add_done_callback(self._connected)

    def close(self) -> None:
        """Close all connections."""
        for task in self._connecting:
            task.cancel()
        for caller in self._callers:
            caller.connection.close()

    async def _add(self) -> None:
        caller = _Caller(self, self._dialect)
        self._callers.add(caller)
        loop = asyncio.get_running_loop()
        await loop.create_connection(
            lambda: caller.connection, *self._dialect.address, ssl=self._tls
        )
        self.free(caller)

    def _connected(self, task: asyncio.Task[None]) -> None:
        self._connecting.remove(task)
        if not task.cancelled() and (error := task.exception()):
            self.window.errors[f"cannot connect: {error}"] += 1
