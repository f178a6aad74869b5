"""Exclusion between tests that use a browser and tests that add a network interface.

Chromium aborts its pending requests when an interface of the machine changes (ERR_NETWORK_CHANGED),
so a page that is loading its scripts stays blank. Tests run in several processes, and therefore
take a file lock.
"""

import fcntl
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def host_network(*, changes: bool) -> Iterator[None]:
    """Wait until the caller may change the machine's interfaces, or may rely on them to stay."""
    with (Path(tempfile.gettempdir()) / "raftcoord-tests-network.lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX if changes else fcntl.LOCK_SH)
        yield
