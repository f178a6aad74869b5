"""A minimal API: one class each for hashing, locks and transactions.

    from raftcoord.simple import ConsistentHash, DistributedLock, DistributedTransaction

    node = ConsistentHash(["cache-1", "cache-2", "cache-3"]).get("user:42")

    with DistributedLock(key="nightly-report", expire=60):
        ...

    transaction = DistributedTransaction(key="order:42")
    if transaction.prepare():
        transaction.commit()

The lock and the transaction use the simple protocol: `GET /lock` and `POST /transaction`. They
block and need only the standard library. They raise errors from `raftcoord.errors`; an error's
`blame` names the cause: the caller, the state, the cluster or an unknown outcome.

Internally, `retries` has the retry rules, `backoff` their timing, `server` the HTTP transport,
`tls` its context for https, and `blocks` the threads that renew locks.
"""

from raftcoord.simple.hashing import ConsistentHash
from raftcoord.simple.lock import DistributedLock
from raftcoord.simple.transaction import DistributedTransaction

__all__ = ["ConsistentHash", "DistributedLock", "DistributedTransaction"]
