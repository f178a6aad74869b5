"""Waiting that keeps following the clients, watching the nodes and ending due faults."""

from __future__ import annotations

import time
from collections.abc import Callable

from chaos.nemesis.fault import NotReached
from chaos.running.clients import Clients

POLL_INTERVAL = 0.02


class Monitor:
    """Polling loop of the runner.

    Args:
        ended: describes a node that exited unexpectedly, or returns None.
        timeout: default timeout of `wait` in seconds.

    Attributes:
        hooks: called at every poll.
    """

    def __init__(self, clients: Clients, ended: Callable[[], str | None], timeout: float) -> None:
        self.hooks: list[Callable[[], None]] = []
        self.timeout = timeout
        self._clients = clients
        self._ended = ended

    def wait(self, reached: Callable[[], bool], what: str, seconds: float | None = None) -> None:
        """Wait until `reached()`. Raises NotReached on timeout or if a node exits."""
        limit = self.timeout if seconds is None else seconds
        until = time.monotonic() + limit
        while True:
            self._check()
            if reached():
                return
            if time.monotonic() >= until:
                raise NotReached(f"{what} within {limit:g} s")
            self._poll()

    def sleep(self, seconds: float) -> None:
        """Sleep while polling. Raises NotReached if a node exits."""
        until = time.monotonic() + seconds
        while True:
            self._check()
            left = until - time.monotonic()
            if left <= 0:
                return
            self._poll(left)

    def _poll(self, longest: float = POLL_INTERVAL) -> None:
        time.sleep(min(POLL_INTERVAL, longest))
        self._clients.follow()
        for hook in self.hooks:
            hook()

    def _check(self) -> None:
        problem = self._ended()
        if problem is not None:
            raise NotReached(problem)
