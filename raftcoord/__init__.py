"""raftcoord: locks, hash rings and two-phase commit, coordinated through one Raft log.

- `raftcoord.simple`: three small classes for a lock, a transaction and a hash ring.
- `raftcoord.hashring`: consistent hashing.
- `raftcoord.errors`: all errors and their slugs.
- `raftcoord.commands`: the commands in the log, and their replies.
"""

from raftcoord.errors import ERRORS, OutcomeUnknown, RaftcoordError

__version__ = "0.3.0"

__all__ = ["ERRORS", "OutcomeUnknown", "RaftcoordError", "__version__"]
