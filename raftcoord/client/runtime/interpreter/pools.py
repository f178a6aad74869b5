"""Detection of the processes of `multiprocessing.Pool` and `ProcessPoolExecutor`.

Neither has an API for it. `Pool` names its processes, but the executor's differ from other children
only in their target. And under `spawn` and `forkserver`, a child imports the main module, and with
it the program's clients, before it knows that target.

`spawn` has no hook between that import and the target's call. So there, an executor's process
counts as an ordinary child while it imports the main module.
"""

import sys


def is_pool_process() -> bool:
    """Return whether this process is known to belong to a pool."""
    if (multiprocessing := sys.modules.get("multiprocessing.process")) is None:
        return False
    process = multiprocessing.current_process()
    target = getattr(process, "_target", None)
    is_executors = getattr(target, "__module__", None) == "concurrent.futures.process"
    return is_executors or "PoolWorker" in process.name
