"""Classifies operations, and reads the fields that several checkers need.

`chaos.workloads.driver.requests` lists the operation kinds.
"""

from __future__ import annotations

from chaos.history import Invoke, Operation

STALE_READS = {"lock.peek": "lock.read", "ring.peek": "ring.read"}
"""Stale reads and their linearizable counterparts."""
READS = frozenset(
    (
        *STALE_READS,
        "lock.read",
        "lock.check",
        "locks.list",
        "sharing.read",
        "election.read",
        "elections.list",
        "once.read",
        "session.read",
        "sessions.list",
        "ring.read",
        "ring.lookup",
        "rings.list",
        "transaction.read",
        "transactions.list",
        "watch.listen",
        "key.read",
        "keys.list",
        "keys.watch",
        "etcd.range",
        "etcd.watch",
        "rights.read",
        "rights.transaction",
    )
)


def is_write(kind: str) -> bool:
    """Return whether an acknowledged operation of this kind is written to the log."""
    return kind not in READS and not kind.startswith("native.")


FORGETFUL = "forgetful"
"""Key in `History.run`; true if decided transactions have a short retention."""
SHRINKING = "shrinking"
"""Key in `History.run`; true if an operator has let finished transactions shrink under pressure."""


def may_have_held(operation: Operation) -> bool:
    """Return whether an acquire may have been granted, whatever its response.

    A stopping node cancels its waiters. If the grant came first, the node releases it and rejects
    the request, although the lock was briefly held. It does the same if the waiter has lost access
    when the node learns of the grant. A node that skips a waiter's grant and the end of its session
    in one snapshot reports only the latter.
    """
    has_waited = bool(operation.arguments.get("wait"))
    taken_back = operation.slug in ("not-ready", "forbidden", "unauthenticated", "session-gone")
    return operation.may_have_run or (has_waited and (taken_back or _is_excess_waiter(operation)))


def _is_excess_waiter(operation: Operation) -> bool:
    """Return whether a node has rejected a request at its limit on waiters.

    If the lock looked free, the node has sent the acquire, and cancelled it once it was queued. The
    grant may have come before the cancel. No other rejection for overload follows a grant.
    """
    detail = str(operation.answer.get("detail"))
    return operation.slug == "overloaded" and detail.startswith("too many requests are waiting")


NATIVE = "native/"
"""Part of every name that the client library uses. Its requests are not in the history."""


def is_empty_wait(operation: Operation) -> bool:
    """Return whether a claim has found no due run. A node tells that from its own state."""
    is_for_any_run = operation.kind == "run.claim" and "id" not in operation.arguments
    return is_for_any_run and operation.ok and operation.answer["run"] is None


def session_of(operation: Operation) -> int | None:
    """Return the session that an operation opened or refers to."""
    if operation.kind == "session.open":
        return operation.answer.get("id")
    return operation.arguments.get("id" if operation.kind.startswith("session.") else "session")


def is_stale(operation: Operation | Invoke) -> bool:
    """Return whether the operation is a read that may return an earlier state."""
    return operation.kind in STALE_READS or "consistency" in operation.arguments
