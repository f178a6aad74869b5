"""Limits on concurrent requests, so that a hanging participant delays no other.

A request takes a slot of its endpoint (the URL without its query), then one of its receiver (the
URL's origin), then one of the node. A hanging endpoint thus leaves most slots of its receiver free,
which matters if several services share a reverse proxy.
"""

from collections import deque
from collections.abc import Callable
from typing import Generic, TypeVar

from raftcoord.server.saga_callbacks.urls import receiver

MAX_PER_ENDPOINT = 16
MAX_PER_RECEIVER = 64
MAX_CONCURRENT = 512

T = TypeVar("T")
_Group = tuple[str, int]
"""Name and limit of a group of slots."""


class RequestSlots(Generic[T]):
    """Queues of requests that wait for slots, first in, first out.

    Args:
        start: called with a request and its URL once it has its slots. Call `release` when it ends.
    """

    def __init__(self, start: Callable[[T, str], None]) -> None:
        self._start = start
        self._used: dict[_Group, int] = {}
        self._waiting: dict[_Group, deque[tuple[T, str]]] = {}

    def acquire(self, request: T, url: str, held: int = 0) -> None:
        """Start a request, or queue it. `held` is the number of slots that it already has."""
        for group in _groups(url)[held:]:
            used, (_, limit) = self._used.get(group, 0), group
            if used >= limit:
                self._waiting.setdefault(group, deque()).append((request, url))
                return
            self._used[group] = used + 1
        self._start(request, url)

    def release(self, url: str) -> None:
        """Pass each slot of a finished request to its next waiter."""
        for held, group in reversed(list(enumerate(_groups(url), 1))):
            waiting = self._waiting.get(group)
            if waiting:
                self.acquire(*waiting.popleft(), held)
            elif self._used[group] > 1:
                self._used[group] -= 1
            else:
                del self._used[group]
                self._waiting.pop(group, None)


def _groups(url: str) -> tuple[_Group, ...]:
    return (
        (f"endpoint {url.partition('?')[0]}", MAX_PER_ENDPOINT),
        (receiver(url), MAX_PER_RECEIVER),
        ("node", MAX_CONCURRENT),
    )
