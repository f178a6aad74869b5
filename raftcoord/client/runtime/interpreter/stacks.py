"""Inspection of call stacks: which job a thread is running, and how a function has ended.

Thread pools have no API for either, and `threading.excepthook` belongs to the program.
"""

import asyncio
import gc
import sys
from contextlib import suppress
from inspect import CO_GENERATOR
from opcode import opmap
from types import FrameType
from typing import Any, Final, NamedTuple

_JOB_CALLERS: Final = frozenset(
    {
        ("concurrent.futures.thread", "run"),  # also asyncio.to_thread and asgiref
        ("anyio._backends._asyncio", "run"),  # Starlette and FastAPI
        ("trio._threads", "worker_fn"),
        ("multiprocessing.pool", "worker"),
        ("multiprocessing.pool", "mapstar"),
        ("multiprocessing.pool", "starmapstar"),
        ("twisted.python.threadpool", "inContext"),
        ("gevent.threadpool", "__run_task"),
        ("eventlet.tpool", "tworker"),
    }
)
"""Module and name of the functions with which thread pools call a job."""
_CALLERS: Final = _JOB_CALLERS | {("threading", "run"), ("threading", "_bootstrap_inner")}
_CALLER_NAMES: Final = frozenset(name for _, name in _CALLERS)
_RETURNS: Final = {opmap[name] for name in ("RETURN_VALUE", "RETURN_CONST") if name in opmap}
_LIBRARY: Final = ("raftcoord", "contextlib")
"""Packages whose frames lie between the program's call and our code."""
_SHOWS_FINISHED: Final = not gc.is_tracked(sys._getframe())
"""Whether the collector tracks a frame only once it has finished, as in CPython 3.11 to 3.14."""


CallSite = tuple[int, FrameType]
"""The instruction that a frame is executing, and the frame that it has called."""


class Stack(NamedTuple):
    """The part of a thread's stack that belongs to the program.

    Attributes:
        root: frame of the pool's job, or else of the thread's function.
        callee: frame that `root` is calling.
        generators: frames of the running generators.
        is_job: whether a thread pool has called `root`.
    """

    root: FrameType
    callee: FrameType
    generators: tuple[FrameType, ...]
    is_job: bool

    @property
    def call_site(self) -> CallSite:
        """The call that `root` is making."""
        return self.root.f_lasti, self.callee

    def repeats(self, site: CallSite) -> bool:
        """Return whether `root` makes a new call from an earlier site, as a loop over jobs does.

        A loop that advances generators or fills an `ExitStack` does not count.
        """
        return (
            self.callee not in self.generators
            and site[0] == self.root.f_lasti
            and site[1] is not self.callee
            and self.callee.f_code.co_name != "enter_context"
        )


def current_stack() -> Stack:
    """Return the stack of the current thread."""
    callee = root = sys._getframe(1)
    generators: tuple[FrameType, ...] = ()
    while (caller := root.f_back) is not None:
        code = caller.f_code
        if code.co_name in _CALLER_NAMES:
            function = caller.f_globals.get("__name__"), code.co_name
            if function in _CALLERS:
                return Stack(root, callee, generators, function in _JOB_CALLERS)
        if code.co_flags & CO_GENERATOR:
            generators += (caller,)
        callee, root = root, caller
    return Stack(root, callee, generators, is_job=False)


def program_line() -> tuple[str, int, str]:
    """Return the file, line and module from which the program has called into raftcoord."""
    frame = sys._getframe()
    while frame.f_back is not None and _module_of(frame).partition(".")[0] in _LIBRARY:
        frame = frame.f_back
    return frame.f_code.co_filename, frame.f_lineno, _module_of(frame)


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def frame_of(task: asyncio.Task[Any]) -> FrameType | None:
    """Return the frame of a task's coroutine; None if it has finished or is compiled."""
    return getattr(task.get_coro(), "cr_frame", None)


def has_other_references(fields: dict[str, Any], name: str) -> bool:
    """Return whether anything but `fields` refers to the value of one of them."""
    return name in fields and sys.getrefcount(fields[name]) > 2  # the field and the argument


def has_finished(frame: FrameType) -> bool:
    """Return whether a function has returned or raised. A suspended one has not."""
    return _SHOWS_FINISHED and gc.is_tracked(frame)


def has_raised(frame: FrameType) -> bool:
    """Return whether a function has certainly ended with an exception."""
    return _SHOWS_RETURNS and has_finished(frame) and current_opcode(frame) not in _RETURNS


def current_opcode(frame: FrameType) -> int:
    """Return the operation that a frame is executing, or executed last."""
    return frame.f_code.co_code[frame.f_lasti]


def _shows_returns() -> bool:
    """Return whether `_RETURNS` has the last operation of each way in which a function returns."""
    frames: list[FrameType] = []

    def returns_nothing() -> None:
        frames.append(sys._getframe())

    def returns_constant() -> int:
        frames.append(sys._getframe())
        return 1

    def returns_variable() -> object:
        frames.append(sys._getframe())
        return frames

    async def coroutine() -> None:
        frames.append(sys._getframe())

    returns_nothing()
    returns_constant()
    returns_variable()
    with suppress(StopIteration):
        coroutine().send(None)
    operations = {current_opcode(frame) for frame in frames}
    frames.clear()  # a cycle of frames would keep the variables of the importing code alive
    return operations <= _RETURNS


_SHOWS_RETURNS: Final = _shows_returns()
"""False in a Python with other operations, where a job that has returned would lose its lock."""
