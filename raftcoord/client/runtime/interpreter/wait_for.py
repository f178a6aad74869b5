"""A cancellation that Python 3.11's `asyncio.wait_for` cannot drop.

If its argument is already done when a cancellation arrives, that function returns the result
instead of raising. A loop around it then works on without its lock, and libraries such as
`redis.asyncio` put it around every command. Python 3.12 has rewritten it.

Cancelling again after a delay would abort the clean-up of a task that has got the first
cancellation. `Task.cancelling` is the same in both cases, so the task's coroutines must tell them
apart. `wait_for` drops a cancellation in the task's next step. Otherwise it first cancels its
argument, and waits for that to end. So the cancellation was dropped exactly if the call has ended
after that step, and its argument was not cancelled.

In that step, the task may also learn that it must stop, and begin its clean-up by itself. So the
events `lost` and `revoked` remember the tasks that have seen them, and those are left alone. A
callback such as `on_lost` may set a flag of the program, so it waits for a step without a drop.

This depends on the names of `wait_for`'s parameters, and on the chain of `cr_await`. That chain
does not lead into a generator or another task, such as one of `gather`, so a drop there is unseen.
"""

import asyncio
import inspect
import sys
from collections.abc import Callable
from types import CoroutineType
from typing import Any, Final, Literal, NamedTuple
from weakref import WeakSet

DROPS_CANCELLATIONS: Final = sys.version_info < (3, 12)
MAX_SILENT_DROPS: Final = 3
"""Drops after which a cancellation is announced anyway: it may never arrive."""


class StopEvent(asyncio.Event):
    """An event that accompanies a cancellation, and knows which tasks have seen it set."""

    _witnesses: WeakSet[asyncio.Future[Any]] | None = None

    def is_set(self) -> bool:
        if is_set := super().is_set():
            self.note_witness()
        return is_set

    async def wait(self) -> Literal[True]:
        await super().wait()
        self.note_witness()
        return True

    def note_witness(self) -> None:
        """Record that the current task, if there is one, knows that it must stop."""
        if asyncio._get_running_loop() is not None and (task := asyncio.current_task()):
            self._witnesses = self._witnesses or WeakSet()
            self._witnesses.add(task)

    def has_witness(self, *tasks: asyncio.Future[Any]) -> bool:
        """Return whether one of these tasks knows that it must stop."""
        return any(task in (self._witnesses or ()) for task in tasks)


class Cancellation(NamedTuple):
    """A request to cancel a task.

    Attributes:
        event: the other way in which the task can learn that it must stop.
        is_wanted: returns whether a dropped cancellation still needs to be repeated.
        announce: called at least once, if possible just before the task gets the cancellation.
    """

    message: str
    event: StopEvent | None = None
    is_wanted: Callable[[], bool] = lambda: True
    announce: Callable[[], object] = lambda: None


def cancel_task(task: asyncio.Task[Any], request: Cancellation, drops: int = 0) -> None:
    """Cancel a task, and again each time that `wait_for` drops that. `drops` counts those times."""
    call = _pending_call(task) if DROPS_CANCELLATIONS else None
    arguments = {} if call is None else inspect.getcoroutinelocals(call)
    awaited = arguments.get("fut")
    # Without a timeout, `wait_for` only awaits its argument.
    if call is None or arguments.get("timeout") is None or not asyncio.isfuture(awaited):
        task.cancel(request.message)
        request.announce()
        return

    def before_step() -> None:
        if not awaited.done() or awaited.cancelled() or drops >= MAX_SILENT_DROPS:
            request.announce()

    def after_step() -> None:
        has_ended = inspect.getcoroutinestate(call) == inspect.CORO_CLOSED
        is_stopping = request.event is not None and request.event.has_witness(task, awaited)
        if has_ended and not awaited.cancelled() and not is_stopping and request.is_wanted():
            task.uncancel()
            cancel_task(task, request, drops + 1)
        else:
            request.announce()

    task.get_loop().call_soon(before_step)
    task.cancel(request.message)  # schedules the task's step, unless it is scheduled already
    # A quick argument would be done before each of our cancellations arrives.
    if drops and _has_no_clean_up(awaited):
        awaited.cancel(request.message)
    task.get_loop().call_soon(after_step)


def _has_no_clean_up(awaited: asyncio.Future[Any]) -> bool:
    """Return whether a second cancellation, by `wait_for` itself, could interrupt nothing."""
    if not isinstance(awaited, asyncio.Task):
        return type(awaited) is asyncio.Future  # that of `gather` cancels tasks
    call = awaited.get_coro()
    return inspect.iscoroutine(call) and inspect.getcoroutinestate(call) == inspect.CORO_CREATED


def _pending_call(task: asyncio.Task[Any]) -> "CoroutineType[Any, Any, Any] | None":
    """Return the innermost coroutine of a task if that is a call of `wait_for`."""
    call = task.get_coro()
    if not inspect.iscoroutine(call):
        return None
    while inspect.iscoroutine(call.cr_await):
        call = call.cr_await
    # A test or a library may have replaced the function.
    return call if call.cr_code is getattr(asyncio.tasks.wait_for, "__code__", None) else None
