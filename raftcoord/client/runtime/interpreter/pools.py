"""Detection of the processes of `multiprocessing.Pool` and `ProcessPoolExecutor`.

Neither has an API for it. `Pool` names its processes, but the executor's differ from other children
only in their target. And under `spawn` and `forkserver`, a child imports the main module, and with
it the program's clients, before it knows that target.

`spawn` has no hook between that import and the target's call. But `BaseProcess._bootstrap` replaces
the object of `current_process()` there, and drops the old one, so a finalizer makes the call. If
the program refers to the old object, an executor's process counts as an ordinary child.
"""

import sys
from collections.abc import Callable
from weakref import finalize


def is_pool_process() -> bool:
    """Return whether this process is known to belong to a pool."""
    if (multiprocessing := sys.modules.get("multiprocessing.process")) is None:
        return False
    process = multiprocessing.current_process()
    target = getattr(process, "_target", None)
    is_executors = getattr(target, "__module__", None) == "concurrent.futures.process"
    return is_executors or "PoolWorker" in process.name


def call_before_target(call: Callable[[], None]) -> None:
    """Call a function in the main thread, if this process has yet to begin a child's target."""
    multiprocessing = sys.modules.get("multiprocessing.process")
    if multiprocessing is not None and multiprocessing.parent_process() is None:
        finalize(multiprocessing.current_process(), call).atexit = False
