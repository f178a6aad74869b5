"""Base class of the objects that a client returns."""

import asyncio
import os
import warnings
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn
from weakref import finalize

FindTask = Callable[[], asyncio.Task[None] | None]


class Handle:
    """An object that belongs to one process, because it uses a client's connections."""

    def _label(self) -> str:
        """Return the object's name, for logs."""
        return f"at {id(self):#x}"

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._label()}>"

    def _cancel_when_dropped(self, find_task: FindTask) -> None:
        """Free this object's watch at the node if the program drops the object without closing it.

        Args:
            find_task: returns the task that keeps the watch open, or None if it is closed. It must
                not refer to this object.
        """
        finalize(self, _cancel_dropped, find_task, repr(self), os.getpid()).atexit = False

    def __reduce_ex__(self, protocol: object) -> NoReturn:
        """Refuse to be pickled or copied, which multiprocessing does with arguments."""
        kind = type(self).__name__
        text = f"{kind} cannot be pickled or copied: it uses the connections of its process"
        raise TypeError(f"{text}. Create a client in the other process instead")


def _cancel_dropped(find_task: FindTask, label: str, process: int) -> None:
    """Cancel the task and warn, without blocking: the garbage collector runs in any thread."""
    task = find_task() if os.getpid() == process else None
    if task is not None and not task.done():
        with suppress(RuntimeError):  # the loop is closed
            task.get_loop().call_soon_threadsafe(task.cancel)
        text = f"unclosed {label}: use it in a `with` block, or call close()"
        warnings.warn(text, ResourceWarning, stacklevel=3)
