"""raftcoord: locks, hash rings and two-phase commit, coordinated through one Raft log.

- `Client`, `AsyncClient`: the clients.
- `Saga`, `StepRefused`, `Message`: functions that are all done or all undone.
- `LockTimeout`, `Unavailable` and the other exceptions that most programs catch.
- `raftcoord.client`: the clients' results, options and further exceptions.
- `raftcoord.simple`: three small classes for a lock, a transaction and a hash ring.
- `raftcoord.hashring`: consistent hashing.
- `raftcoord.errors`: all errors and their slugs.
- `raftcoord.commands`: the commands in the log, and their replies.
"""

import atexit
from contextlib import ExitStack as _ExitStack
from importlib import import_module
from typing import TYPE_CHECKING

from raftcoord.errors import (
    ERRORS,
    Forbidden,
    GuardFailed,
    Malformed,
    OutcomeUnknown,
    PreconditionFailed,
    RaftcoordError,
    TransactionDecided,
)

__version__ = "0.9.0"

# The client adds the release of its locks, for programs in which it cannot wait for the last exit
# function. atexit calls functions in reverse order, and the client is imported lazily, perhaps only
# by an exit function.
_exit_calls = _ExitStack()
atexit.register(_exit_calls.close)

# Without the names from the client, so that `import *` needs only the standard library.
__all__ = [
    "ERRORS",
    "Forbidden",
    "GuardFailed",
    "Malformed",
    "OutcomeUnknown",
    "PreconditionFailed",
    "RaftcoordError",
    "TransactionDecided",
    "__version__",
]
_FROM_CLIENT = (
    "AsyncClient",
    "Client",
    "LockLost",
    "LockTimeout",
    "Message",
    "Misused",
    "NotOwner",
    "Poller",
    "Saga",
    "StepRefused",
    "Unavailable",
)

if TYPE_CHECKING:
    from raftcoord.client import (
        AsyncClient,
        Client,
        LockLost,
        LockTimeout,
        Message,
        Misused,
        NotOwner,
        Poller,
        Saga,
        StepRefused,
        Unavailable,
    )

    __all__ += [
        "AsyncClient",
        "Client",
        "LockLost",
        "LockTimeout",
        "Message",
        "Misused",
        "NotOwner",
        "Poller",
        "Saga",
        "StepRefused",
        "Unavailable",
    ]
else:

    def __getattr__(name: str) -> object:
        """Import the client on first use (PEP 562): nodes and the simple classes do not need it."""
        if name not in _FROM_CLIENT:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module("raftcoord.client"), name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *_FROM_CLIENT})
