"""Imports that are safe in a process that forks.

A child that is forked while another thread imports a module inherits the module's lock, but not the
thread that would release it. Its own import of that module then waits forever. So the client loads
every module either when it is imported itself, or through `load`, for which a fork waits.
"""

import threading
from contextlib import suppress
from functools import cache
from importlib import import_module
from types import ModuleType
from typing import Final

from raftcoord.shared import system

_LOADED_ON_FIRST_USE: Final = (
    "concurrent.futures.thread",  # asyncio's default executor
    "encodings.idna",  # host names, in `getaddrinfo` and `ssl`
    "_colorize",  # logged tracebacks, from Python 3.15 on
)
_lock = threading.RLock()
system.guard_forks(_lock.acquire, _lock.release)


@cache  # later calls skip the lock: uWSGI forks without the hooks that release it
def load(name: str) -> ModuleType:
    """Import a module, and delay forks meanwhile. An `import` statement for it is then safe."""
    with _lock:
        return import_module(name)


def preload_standard_library() -> None:
    """Load the modules that the standard library would import in the client's threads."""
    for name in _LOADED_ON_FIRST_USE:
        # Older Pythons lack a module, and the executor's refuses to load during the exit.
        with suppress(ImportError, RuntimeError):
            load(name)
