"""Import path kept for compatibility. Prefer importing these types from `raftcoord.client`."""

from raftcoord.client.sync.elections import Election, Term
from raftcoord.client.sync.transactions import Transaction
from raftcoord.client.sync.watches import Watch

__all__ = ["Election", "Term", "Transaction", "Watch"]
