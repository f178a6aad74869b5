"""Tracking of waiting acquires, so that `Lock.cancel` can interrupt them from any thread."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Protocol, TypeVar

from raftcoord.errors import WaitCancelled

T = TypeVar("T")


class Wait(Protocol):
    """A waiting acquire. `interrupt` must be called in `loop`."""

    loop: asyncio.AbstractEventLoop

    def interrupt(self) -> None:
        """End the wait with WaitCancelled, if it has not ended."""


def cancelled_error(name: str) -> WaitCancelled:
    """Return the error for an interrupted wait."""
    return WaitCancelled(f"the wait for {name} was cancelled", name=name)


class _TaskWait:
    """The `Wait` of an asyncio task."""

    def __init__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self.loop = asyncio.get_running_loop()
        self._task = task
        self._before = task.cancelling()
        self._is_interrupted = self._is_over = False

    def interrupt(self) -> None:
        if not self._is_over and not self._is_interrupted:
            self._is_interrupted = self._task.cancel("the wait was cancelled")

    def ended(self) -> bool:
        """End the wait. Return whether `interrupt` was the only reason for a cancellation."""
        if self._is_over:
            return False
        self._is_over = True
        return self._is_interrupted and self._task.uncancel() <= self._before


class PendingWaits:
    """The waiting acquires of one lock object."""

    def __init__(self) -> None:
        self._all: dict[Wait, None] = {}

    def add(self, wait: Wait) -> None:
        self._all[wait] = None

    def discard(self, wait: Wait) -> None:
        self._all.pop(wait, None)

    async def watch(self, name: str, acquire: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run an acquire. Raises WaitCancelled if `interrupt` is called meanwhile."""
        wait = _TaskWait()
        try:
            self.add(wait)
            return await acquire()
        except asyncio.CancelledError:
            if wait.ended():
                raise cancelled_error(name) from None
            raise
        finally:
            wait.ended()
            self.discard(wait)

    def interrupt(self) -> bool:
        """Interrupt all waits, from any thread. Return whether there were any."""
        waits = list(self._all)
        for wait in waits:
            if not wait.loop.is_closed():
                wait.loop.call_soon_threadsafe(wait.interrupt)
        return bool(waits)
