"""The `Caller` for real runs: one thread with real connections."""

from __future__ import annotations

import threading
import time
from collections.abc import Coroutine, Mapping
from contextlib import ExitStack
from random import Random
from typing import Any, TypeVar

from chaos.history import Invoke, Result, Writer
from chaos.workloads.driver.caller import Caller
from chaos.workloads.driver.connections import Connections
from chaos.workloads.driver.requests import Request
from chaos.workloads.driver.responses import ObservedResult
from cluster.harness.connect import PLAINTEXT, ConnectOptions

_T = TypeVar("_T")


def drive(coroutine: Coroutine[Any, Any, _T]) -> _T:
    """Run a workload coroutine in this thread and return its result.

    An agent blocks instead of suspending. Raises RuntimeError if the coroutine suspends, which
    means that it awaited something other than its agent.
    """
    try:
        coroutine.send(None)
    except StopIteration as ended:
        return ended.value  # type: ignore[no-any-return]
    coroutine.close()
    raise RuntimeError("a workload may only wait with `await self.agent.ask(…)` and `.pause(…)`")


class Agent(Caller):
    """A blocking caller with its own connections.

    Args:
        ports: each node's local port or "host:port".
        pause: minimum seconds between invocations.
        connect: connection options.

    Attributes:
        urls: addresses of the nodes, for the client library.
        history: path of the history file, to which child processes may append.
        closing: what `close` must end as well.
    """

    def __init__(
        self,
        name: str,
        ports: Mapping[str, int | str],
        writer: Writer,
        random: Random,
        pause: float = 0.0,
        connect: ConnectOptions = PLAINTEXT,
    ) -> None:
        super().__init__(name, ports, random)
        self.stopping = threading.Event()
        self._connections = Connections(ports, connect)
        self.connect = connect
        self.urls = [
            connect.url(node if isinstance(node, str) else f"127.0.0.1:{node}")
            for node in ports.values()
        ]
        self.history = writer.file
        self.closing = ExitStack()
        self._writer = writer
        self._pause = pause
        self._next = 0.0

    async def pause(self, seconds: float) -> None:
        self.stopping.wait(seconds)

    def close(self) -> None:
        self._connections.close()
        self.closing.close()

    def _now(self) -> int:
        return time.monotonic_ns()

    def _write(self, line: Invoke | Result) -> None:
        self._writer.write(line)

    async def _keep_pace(self) -> None:
        now = time.monotonic()
        if now < self._next:
            self.stopping.wait(self._next - now)
        self._next = max(now, self._next) + self._pause

    async def _exchange(self, node: str, request: Request, timeout: float) -> ObservedResult:
        return self._connections.ask(node, request, timeout)
