"""The task that has asked for a call which another task runs.

`asyncio.shield(lock.release())` runs the release in a helper task, and so do `gather`,
`create_task` and, up to Python 3.11, `wait_for`. The helper must find the grant of its asker. And
after such an acquire has timed out, its asker must not release the lock of another request.

asyncio does not record which task has created another, and the body of an `async def` starts only
in the helper. A plain function could note its caller, but `inspect.iscoroutinefunction` denies it
on Python 3.11, and retry libraries then never await it. So the asker is the task that waits for the
helper, which the helper's callbacks show. If they show none, the helper calls for itself.

A task that runs a coroutine of the program is no helper. The exception is that of `wait_for` in
Python 3.11, which the program has not asked for: later versions run the coroutine in the caller.
"""

import asyncio
import sys
from collections.abc import Iterator
from functools import partial
from typing import Any, Final

_LOCK_METHODS: Final = "AsyncAcquirable."
"""Start of the qualified names of the coroutines that a helper runs."""
_HAS_WAIT_FOR_TASKS: Final = sys.version_info < (3, 12)


def asker_of(task: asyncio.Task[Any]) -> asyncio.Task[Any] | None:
    """Return the task for which this one is calling a lock, or None if it calls for itself."""
    if not _is_helper(task):
        return None
    asker = None
    for asker in waiters_of(task):
        if not _is_helper(asker):
            break
    return asker


async def let_asker_wait() -> None:
    """Suspend a helper once if no task waits for it yet: an eager task starts before that."""
    task = asyncio.current_task()
    if task is not None and _is_helper(task) and not _callbacks(task):
        await asyncio.sleep(0)


def _is_helper(task: asyncio.Task[Any]) -> bool:
    if getattr(task.get_coro(), "__qualname__", "").startswith(_LOCK_METHODS):
        return True
    return _HAS_WAIT_FOR_TASKS and any(map(_is_of_wait_for, _callbacks(task)))


def waiters_of(task: asyncio.Task[Any]) -> Iterator[asyncio.Task[Any]]:
    """Yield the task that waits for this one, then the task that waits for that, and so on."""
    seen: list[object] = []  # deadlocked tasks may wait for each other
    future: object = task
    while True:
        seen.append(future)
        future = next(filter(asyncio.isfuture, map(_woken_by, _callbacks(future))), None)
        if future is None or future in seen:
            return
        if isinstance(future, asyncio.Task):
            yield future


def _callbacks(future: object) -> list[Any]:
    return [callback for callback, _ in getattr(future, "_callbacks", None) or ()]


def _is_of_wait_for(callback: object) -> bool:
    """Return whether this is the callback `_release_waiter(future)` of `wait_for` in 3.11."""
    return type(callback) is partial and callback.func is vars(asyncio.tasks).get("_release_waiter")


def _woken_by(callback: Any) -> object:
    """Return the task that a callback resumes, or the future that it completes, if it shows one."""
    if _is_of_wait_for(callback):
        return callback.args[0]
    if getattr(callback, "__module__", None) == "asyncio.tasks" and callback.__closure__:
        cells = dict(zip(callback.__code__.co_freevars, callback.__closure__, strict=True))
        if cell := cells.get("outer") or cells.get("waiter"):  # of `shield`, `gather` or `wait`
            return cell.cell_contents
    is_wakeup = getattr(callback, "__name__", "").endswith("_wakeup")
    return getattr(callback, "__self__", None) if is_wakeup else None
