"""Errors that originate in the client.

Each subclasses an error of `raftcoord.errors` and inherits its slug and exit status, so a handler
for the base class catches it too.
"""

from collections.abc import Mapping
from typing import Any

from raftcoord.errors import CallerError, LockHeld, NotHolder, NotReady, Unauthenticated
from raftcoord.shared.cluster_name import ClusterName


class Unavailable(NotReady):
    """Raised when no node could serve a request in time. Nothing was executed.

    Fields: reason, addresses.
    """


class LockTimeout(LockHeld):
    """Raised when a lock did not become free in time. Fields: name, reason, holders, queue."""


class LockLost(NotHolder):
    """Raised when a lock is not guaranteed to be held any more. Fields: name, token, reason."""


class NotOwner(NotHolder):
    """Raised by `Member.serving` for a key that the member may not serve now.

    Fields: ring, member, key.
    """


class Misused(CallerError):
    """Raised when the client is used or configured in a way that cannot work.

    `fields["reason"]` names the cause. `raftcoord.contrib.sql` has further reasons.

    | reason | cause |
    |---|---|
    | `closed` | The client or the mirror is closed. |
    | `foreign` | The address belongs to another cluster, or to a server that is not raftcoord. |
    | `tls` | The TLS settings of the client do not fit the node. |
    | `no-thread` | Python cannot start a thread: the process is exiting, or at its limit. |
    | `forked` | A forked child uses its parent's grant, member, transaction, watch or mirror. |
    | `other-loop` | An `AsyncClient` is used in a second event loop. |
    | `blocked-loop` | A coroutine calls `Client` and would wait for a task of the same loop. |
    | `own-thread` | A blocking call is made in the client's background thread. |
    | `shared-thread` | A worker loop shares its thread between two holders; see `Lock`. |
    | `not-begun`, `not-joined` | A transaction, mirror or member is used before its block. |
    | `no-handoff` | `serving` is used on a ring without `handoff`. |
    | `own-work` | `drain` is called in a block or callback of the same member. |
    | `reactivated` | `update` makes a member active again while `drain` is waiting. |
    | `removed` | An operator has removed the worker of a `Poller` from its ring. |
    | `other-ring` | A ring has the name of a `Poller`, but other settings. |
    | `round-over` | A poller's `Round` guards or fences a write after its function has ended. |
    | `hash` | The ring uses a hash function that this client does not know. |
    """


class InvalidMessage(Unauthenticated):
    """Raised by `receive` for a forged request, or one of another identity. Respond with 401.

    Fields: reason (unsigned | signature | time | body | identity).
    """


def require_cluster(expected: ClusterName, url: str, status: Mapping[str, Any]) -> None:
    """Raise Misused if a node belongs to another cluster; see `ClusterName.mismatch`."""
    if text := expected.mismatch(url, status):
        raise Misused(text, reason="foreign", url=url, cluster=status["cluster"])
