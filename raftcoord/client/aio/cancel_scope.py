"""The client's cancellation of a part of a task, which that part then raises as another error.

A cancellation by the program must stay one, even if it meets ours. Like `asyncio.timeout`, a scope
tells them apart by `Task.cancelling`, which counts the requests that nobody has handled.

Before Python 3.13, a `TaskGroup` whose subtask fails leaves that count raised for good. There, a
request that precedes ours counts only if its `CancelledError` is among the errors that leave the
scope: a task that is cleaning up has that error as the `__context__` of ours.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any, Final
from weakref import WeakKeyDictionary, ref

from raftcoord.client.runtime.interpreter import Cancellation, cancel_task

_IS_COUNT_EXACT: Final = sys.version_info >= (3, 13)
_REQUESTS_OF_SCOPES: Final = WeakKeyDictionary[asyncio.Task[Any], int]()
"""The part of each task's count that its open scopes have requested."""


class CancelScope:
    """The part of the current task from the scope's creation until `exit`.

    Attributes:
        has_cancelled: whether the scope has cancelled the task.
    """

    def __init__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self.has_cancelled = False
        self._message = ""
        self._task = ref(task)  # a failed task refers to its variables, and so to this scope
        self._count_at_entry = task.cancelling()
        self._doubtful = 0  # requests before ours that may be left from a `TaskGroup`
        self._has_exited = False

    def is_open(self) -> bool:
        """Return whether the task is still inside the scope."""
        task = self._task()
        return task is not None and not task.done() and not self._has_exited

    def is_cancelling(self) -> bool:
        """Return whether the task may have been cancelled inside the scope."""
        task = self._task()
        return task is not None and task.cancelling() > self._count_at_entry

    def cancel(self, request: Cancellation) -> None:
        """Set the request's event, and at once cancel the task unless it has left the scope."""
        task = self._task()
        if task is not None and not _IS_COUNT_EXACT:
            foreign = task.cancelling() - _REQUESTS_OF_SCOPES.get(task, 0)
            self._doubtful = max(foreign - self._count_at_entry, 0)
        if self._doubtful:  # ours would replace the message of a request that is still undelivered
            asyncio.get_running_loop().call_soon(self._cancel, request)
        else:
            self._cancel(request)

    def _cancel(self, request: Cancellation) -> None:
        def is_needed() -> bool:
            return self.is_open() and request.is_wanted()

        if request.event is not None:
            request.event.set()
        task = self._task()
        if task is None or not is_needed():
            request.announce()
            return
        self.has_cancelled = True
        self._message = request.message
        _REQUESTS_OF_SCOPES[task] = _REQUESTS_OF_SCOPES.get(task, 0) + 1
        cancel_task(task, request._replace(is_wanted=is_needed))

    def exit(self, error: BaseException | None) -> bool:
        """Leave the scope. Return whether `error` is a cancellation that only the scope has caused.

        Args:
            error: what the code inside the scope has raised, or None.
        """
        if self._has_exited:  # a nested block of the same grant has already ended
            return False
        self._has_exited = True
        task = self._task()
        if not self.has_cancelled or task is None or task is not asyncio.current_task():
            return False
        _REQUESTS_OF_SCOPES[task] -= 1
        others = task.uncancel() - self._count_at_entry
        if _cancellations_in(error) == {self._message}:
            others -= self._doubtful
        return others <= 0 and isinstance(error, asyncio.CancelledError)


def _cancellations_in(error: BaseException | None) -> set[str]:
    """Return the messages of the cancellations among an error and those that it has interrupted."""
    chain: list[BaseException] = []
    while error is not None and error not in chain:
        chain.append(error)
        error = error.__context__
    return {str(each) for each in chain if isinstance(each, asyncio.CancelledError)}
