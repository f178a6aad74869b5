"""raftcoord: locks, hash rings and two-phase commit, coordinated through one Raft log.

- `Client`, `AsyncClient`: the clients. `raftcoord.client` also has their results and exceptions.
- `raftcoord.simple`: three small classes for a lock, a transaction and a hash ring.
- `raftcoord.hashring`: consistent hashing.
- `raftcoord.errors`: all errors and their slugs.
- `raftcoord.commands`: the commands in the log, and their replies.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from raftcoord.errors import ERRORS, OutcomeUnknown, RaftcoordError

__version__ = "0.6.0"

# Without the clients, so that `import *` needs only the standard library.
__all__ = ["ERRORS", "OutcomeUnknown", "RaftcoordError", "__version__"]
_CLIENTS = ("AsyncClient", "Client")

if TYPE_CHECKING:
    from raftcoord.client import AsyncClient, Client

    __all__ += ["AsyncClient", "Client"]
else:

    def __getattr__(name: str) -> object:
        """Import the clients on first use (PEP 562): nodes and the simple classes need neither."""
        if name not in _CLIENTS:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module("raftcoord.client"), name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *_CLIENTS})
