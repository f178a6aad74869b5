"""Detection of a `with` block that has ended although its `__exit__` did not run.

A signal handler can raise before the first instruction of `__exit__`, where no `try` applies. But a
`with` statement looks up `__exit__` before it calls `__enter__`, and keeps the result exactly until
the block has ended. So each statement gets an object of its own, and a weak reference to that
object shows whether the block is open.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from functools import partial
from inspect import iscoroutinefunction
from opcode import opmap
from types import MethodType
from typing import Any, Final, TypeVar, cast
from weakref import ref

from raftcoord.client.runtime.interpreter.stacks import current_opcode

F = TypeVar("F", bound=Callable[..., Any])
_WITH: Final = {
    opmap[name] for name in ("BEFORE_WITH", "BEFORE_ASYNC_WITH", "LOAD_SPECIAL") if name in opmap
}
"""Operations with which a `with` statement looks up `__exit__`."""


class Block:
    """One execution of a `with` statement."""

    _exit: ref[Any] | None = None

    def is_open(self) -> bool:
        """Return whether the statement is still running, including its call of `__exit__`."""
        return self._exit is not None and self._exit() is not None


class EnteringBlocks:
    """The blocks that are about to call `__enter__` of a manager that threads can share."""

    def __init__(self) -> None:
        self._by_thread: dict[int, Block] = {}

    def add(self, block: Block) -> None:
        self._by_thread[threading.get_ident()] = block

    def take(self) -> Block | None:
        """Return the `with` statement that is calling `__enter__`, or None for another caller."""
        block = self._by_thread.pop(threading.get_ident(), None)
        return block if block is not None and block.is_open() else None


class _TrackedExit:
    """Descriptor; see `tracked_exit`."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self.__func__ = method
        self._is_async = iscoroutinefunction(method)

    def __get__(self, manager: Any, kind: type | None = None) -> Callable[..., Any]:
        try:
            if manager is None:
                return self.__func__
            # Any other caller may drop the method and look it up again, which would prove nothing.
            if current_opcode(sys._getframe(1)) not in _WITH:
                return MethodType(self.__func__, manager)
            block = Block()
            # Unlike a bound method, a partial object stays alive while it is being called.
            leave = partial(self.__func__, manager, _block=block)
            if self._is_async:
                leave = partial(_start_exit, leave, block)
            block._exit = ref(leave)
            manager._begin_block(block)
            return leave
        except BaseException:  # from a signal handler; a grant already holds its lock
            if manager is not None and current_opcode(sys._getframe(1)) in _WITH:
                manager._begin_block(Block())
            raise


def _start_exit(leave: Callable[..., Any], block: Block, *error: Any) -> Any:
    """Return the coroutine of `__aexit__`, which is all that the statement keeps from now on."""
    leaving = leave(*error)
    block._exit = ref(leaving)
    return leaving


def tracked_exit(method: F) -> F:
    """Decorate `__exit__` or `__aexit__`, so that a context manager learns of each `Block`.

    A `with` statement passes its block to the manager's `_begin_block` before it enters, and to the
    method as `_block`. Other callers, such as `ExitStack`, do neither.
    """
    return cast("F", _TrackedExit(method))
