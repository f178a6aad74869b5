"""The task that has asked for a call which another task runs.

`asyncio.shield(lock.release())` runs the release in a helper task, and so do `gather`,
`create_task` and, up to Python 3.11, `wait_for`. The helper must find the grant of its asker. And
no other request may find that grant: neither one that never asked, nor one that has timed out.

asyncio does not record which task has created another, and the body of an `async def` starts only
in the helper, if at all. So a plain function notes the current task when the program creates the
coroutine. It must pass for a coroutine function, or retry libraries never await it.

A helper that runs a coroutine of the program calls the lock itself, so it is its own asker. The
exception is that of `wait_for` in Python 3.11, which the program has not asked for: later versions
run the coroutine in the calling task. That helper's asker is found through its callbacks.
"""

import asyncio
import inspect
import itertools
import sys
from collections.abc import Callable, Coroutine, Mapping
from contextvars import Context, ContextVar
from functools import partial, update_wrapper, wraps
from types import FunctionType, MappingProxyType, MethodType
from typing import Any, Final, NamedTuple, TypeVar, cast
from weakref import WeakKeyDictionary, WeakSet, ref

Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, Any]])
Task = asyncio.Task[Any]

_ASKERS: Final[dict[Task, Task]] = {}
"""Helper → asker, while the helper runs a method with `notes_asker`."""
_HAS_WAIT_FOR_TASKS: Final = sys.version_info < (3, 12)
MAX_FREED_CREATORS: Final = 8
"""Freed creators that a task remembers. Tasks that start their successors form an endless chain."""


class _Request:
    """A task and the lock objects that it has asked for. Its subtasks keep this after its end."""

    def __init__(self, task: Task) -> None:
        self.task = ref(task)
        self.locks: WeakSet[Requests] = WeakSet()


_CLOCK: Final = itertools.count(1)
_REQUESTS: Final = WeakKeyDictionary[Task, _Request]()
_ANCESTORS: Final = ContextVar[Mapping[_Request, int]](
    "raftcoord_requests", default=MappingProxyType({})
)
"""Those of the current task and its creators that have asked for any lock, the nearest first.

Each has the tick of `_CLOCK` at its latest acquire. A subtask copies the context, so it sees no
tick after its creation.
"""


class Requests:
    """The tasks that have asked for one lock object."""

    def add(self, helper: Task) -> None:
        """Record the current task, or else the task that it helps."""
        *helpers, task = helper, *askers_of(helper)
        request = _REQUESTS.get(task) or _REQUESTS.setdefault(task, _Request(task))
        request.locks.add(self)
        if helper in _ASKERS:
            return  # `try_lock` is calling `acquire`, and its asker's subtasks know the first tick
        tick = next(_CLOCK)
        _add_ancestor(request, tick)
        # The subtasks that a task creates after its `wait_for` copy its context, not the helper's.
        for waiter in filter(None, map(_in_wait_for, helpers)):
            task.get_loop().call_soon(_add_ancestor, request, tick, context=waiter.context)

    def belongs_to(self, task: Task, asker: ref[Task], tick: int) -> bool:
        """Return whether the calling task is `asker`, or a subtask from after that one's `tick`.

        A task that has itself asked for the lock is another request, and so are its subtasks.
        """
        if (own := _REQUESTS.get(task)) is not None and self in own.locks:
            return own.task == asker
        for request, latest in _ANCESTORS.get().items():
            if self in request.locks:
                return request.task == asker and tick <= latest
        return False


def latest_tick(asker: Task) -> int:
    """Return the tick of a task's latest acquire, as far as the current context knows."""
    request = _REQUESTS.get(asker)
    return 0 if request is None else _ANCESTORS.get().get(request, 0)


def _add_ancestor(request: _Request, tick: int) -> None:
    """Record in the current context that its task has asked for a lock."""
    ancestors = _ANCESTORS.get()
    if request in ancestors:
        _ANCESTORS.set({**ancestors, request: tick})
        return
    forgotten = [each for each in ancestors if each.task() is None][MAX_FREED_CREATORS:]
    kept = {each: latest for each, latest in ancestors.items() if each not in forgotten}
    _ANCESTORS.set({request: tick, **kept})


def askers_of(task: Task) -> tuple[Task, ...]:
    """Return the task for which this one is calling a lock, then that task's asker, and so on."""
    tasks = [task]
    if (asker := _ASKERS.get(task)) is not None:
        tasks.append(asker)
    # Deadlocked tasks may wait for each other.
    while (waiter := _in_wait_for(tasks[-1])) is not None and waiter.task not in tasks:
        tasks.append(waiter.task)
    return tuple(tasks[1:])


class _Waiter(NamedTuple):
    """A task that awaits `wait_for`, and the context in which it will resume."""

    task: Task
    context: Context


def _in_wait_for(task: Any) -> _Waiter | None:
    """Return the task that awaits `wait_for(task)` in Python 3.11, if there is one.

    That function awaits a future, and gives the task the callback `_release_waiter(future)`.
    """
    for callback, _ in (_HAS_WAIT_FOR_TASKS and task._callbacks) or ():
        if type(callback) is partial and callback.func is vars(asyncio.tasks)["_release_waiter"]:
            for wakeup, context in callback.args[0]._callbacks or ():
                return _Waiter(wakeup.__self__, context)
    return None


def notes_asker(*, acquires: bool) -> Callable[[Method], Method]:
    """Decorate an `async def` of a lock, so that `askers_of` finds the task that has called it.

    Args:
        acquires: whether to add that task to the lock's `Requests`. This cannot be left to the
            coroutine, which `wait_for` cancels before its start if the timeout is 0.
    """

    def decorate(method: Method) -> Method:
        @wraps(method)
        async def run(asker: Task, /, *args: Any, **options: Any) -> Any:
            helper = asyncio.current_task()
            if helper is None or helper is asker:
                return await method(*args, **options)
            _ASKERS[helper] = asker
            try:
                return await method(*args, **options)
            finally:
                _ASKERS.pop(helper, None)

        @wraps(method)
        def call(self: Any, *args: Any, **options: Any) -> Coroutine[Any, Any, Any]:
            asker = None if asyncio._get_running_loop() is None else asyncio.current_task()
            if asker is None:
                return method(self, *args, **options)
            if acquires:
                self._requests.add(asker)
            return run(asker, self, *args, **options)

        if sys.version_info >= (3, 12):
            return cast(Method, inspect.markcoroutinefunction(call))
        marked = _MarkedMethod(method)
        marked.call = call
        return cast(Method, update_wrapper(marked, method))

    return decorate


class _MarkedMethod(partial[Any]):
    """Python 3.11's substitute for `markcoroutinefunction`: `inspect` looks through a partial.

    Attributes:
        call: the plain function that runs instead of the `async def`.
    """

    call: Callable[..., Any]

    def __call__(self, /, *args: Any, **options: Any) -> Any:
        return self.call(*args, **options)

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self.func if instance is None else MethodType(self, instance)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.func, name)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return FunctionType  # `create_autospec` omits `self` only from the signature of a function
