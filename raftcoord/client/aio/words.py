"""Import path kept for compatibility. Prefer importing these types from `raftcoord.client`."""

from raftcoord.client.aio.elections import AsyncElection, AsyncTerm
from raftcoord.client.aio.transactions import AsyncTransaction
from raftcoord.client.aio.watches import AsyncWatch

__all__ = ["AsyncElection", "AsyncTerm", "AsyncTransaction", "AsyncWatch"]
