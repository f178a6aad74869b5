"""A cancellation that Python 3.11's `asyncio.wait_for` cannot drop.

If its argument is already done when a cancellation arrives, that function returns the result
instead of raising (CPython's issue 86296). A loop around it then works on without its lock, and
libraries such as `redis.asyncio` put it around every command. Python 3.12 has rewritten it.

Cancelling again after a delay would abort the clean-up of a task that has got the first
cancellation. `Task.cancelling` is the same in both cases, so the task's coroutines must tell them
apart. `wait_for` drops a cancellation in the task's next step. Otherwise it first cancels its
argument, and waits for that to end. So the cancellation was dropped exactly if the call has ended
after that step, and its argument was not cancelled. No clean-up has begun then.

This depends on the names of `wait_for`'s parameters, and on the chain of `cr_await`. That chain
does not lead into a generator or another task, such as one of `gather`, so a drop there is unseen.
"""

import asyncio
import inspect
import sys
from collections.abc import Callable
from types import CoroutineType
from typing import Any, Final

DROPS_CANCELLATIONS: Final = sys.version_info < (3, 12)


def cancel_task(
    task: asyncio.Task[Any], message: str, is_wanted: Callable[[], bool] = lambda: True
) -> None:
    """Cancel a task, and again each time that `wait_for` drops the cancellation.

    Args:
        is_wanted: returns whether a dropped cancellation still needs to be repeated.
    """
    call = _pending_call(task) if DROPS_CANCELLATIONS else None
    if not task.cancel(message) or call is None:
        return
    arguments = inspect.getcoroutinelocals(call)
    awaited = arguments.get("fut")
    if arguments.get("timeout") is None or not asyncio.isfuture(awaited):
        return  # without a timeout, `wait_for` only awaits its argument

    def repeat_if_dropped() -> None:
        has_ended = inspect.getcoroutinestate(call) == inspect.CORO_CLOSED
        if has_ended and not awaited.cancelled() and is_wanted():
            task.uncancel()
            cancel_task(task, message, is_wanted)

    # An argument that never suspends would be done before each of our cancellations arrives.
    if isinstance(awaited, asyncio.Task) and _is_unstarted(awaited.get_coro()):
        awaited.cancel(message)
    task.get_loop().call_soon(repeat_if_dropped)  # after the task's step, which is scheduled by now


def _is_unstarted(call: object) -> bool:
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
