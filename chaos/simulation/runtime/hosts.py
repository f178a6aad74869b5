"""Simulated hosts, and the scheduler interface that the network uses."""

import asyncio
import contextvars
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any, Protocol
from weakref import WeakSet


class Host:
    """One process lifetime on a machine. After a kill, the same name gets a new `Host`.

    Attributes:
        blocked: whether the host is paused or dead.
        held: callbacks that wait for a paused host to resume.
        pace: virtual seconds per second of the host's timers.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.alive = True
        self.blocked = False
        self.pace = 1.0
        self.held: deque[asyncio.Handle] = deque()
        self.tasks: WeakSet[asyncio.Task[Any]] = WeakSet()

    def __repr__(self) -> str:
        state = "dead" if not self.alive else "paused" if self.blocked else "running"
        return f"<Host {self.name or 'outside'} {state}>"


CURRENT: contextvars.ContextVar[Host | None] = contextvars.ContextVar("host", default=None)
"""The host that is currently running. Callbacks, timers and tasks inherit it."""


class Scheduler(Protocol):
    """The part of the event loop that the network uses."""

    rng: Random
    now: float

    def time(self) -> float:
        """Return the virtual time in seconds."""

    def later(self, when: float, event: Callable[..., object], *args: Any) -> None:
        """Schedule a network event, which runs regardless of the hosts' state."""

    def on_host(
        self, context: contextvars.Context, callback: Callable[..., object], *args: Any
    ) -> None:
        """Schedule a callback on the context's host; it waits while the host is paused."""
