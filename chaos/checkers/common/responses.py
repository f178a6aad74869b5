"""Extracts holders, tokens, versions and decisions from API responses.

`chaos.workloads.driver.requests` lists the operation kinds. A response that lacks an expected
field yields nothing here; reporting bad responses is up to the `answers` checker.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from chaos.history import SECOND, History, Operation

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
        "rights.read",
    )
)


def is_write(kind: str) -> bool:
    """Return whether an acknowledged operation of this kind is written to the log."""
    return kind not in READS and not kind.startswith("native.")


FORGETFUL = "forgetful"
"""Key in `History.run`; true if decided transactions have a short retention."""


def retention(history: History) -> int:
    """Return the minimum retention of a decision in nanoseconds (the default is an hour)."""
    return 0 if history.run.get(FORGETFUL) else 3_000 * SECOND


def may_have_held(operation: Operation) -> bool:
    """Return whether an acquire may have been granted, whatever its response.

    A stopping node cancels its waiters. If the grant came first, the node releases it and rejects
    the request, although the lock was briefly held.
    """
    taken_back = operation.slug == "not-ready" and bool(operation.arguments.get("wait"))
    return operation.may_have_run or taken_back


@dataclass(frozen=True, slots=True)
class Holder:
    """Holder of a lock. `token` is None if the response omits it."""

    owner: str
    session: int | None
    token: int | None


def token_of(operation: Operation) -> int | None:
    """Return the token that an acquire received or that another operation sent."""
    if operation.kind in ("lock.acquire", "simple.lock"):
        return _number(operation.answer.get("token"))
    return _number(operation.arguments.get("token"))


SHARING = "sharing/"
"""Part of the name of every shared lock and semaphore; the run's name prefix precedes it."""
NATIVE = "native/"
"""Part of every name that the client library uses. Its requests are not in the history."""


def holders_of(answer: dict[str, Any]) -> list[Holder] | None:
    """Return the holders in a lock read or rejected acquire, or None if the field is absent."""
    holders = answer.get("holders")
    if not isinstance(holders, list):
        return None
    return [_holder(item) for item in holders if isinstance(item, dict)]


def listed_locks(operation: Operation) -> list[dict[str, Any]]:
    """Return the listed locks, except shared and native ones, which have their own checkers."""
    items = [item for item in operation.answer.get("locks") or () if isinstance(item, dict)]
    names = [str(item.get("name", SHARING)) for item in items]
    return [
        item
        for item, name in zip(items, names, strict=True)
        if SHARING not in name and NATIVE not in name
    ]


def lock_states(operation: Operation) -> list[tuple[str, list[Holder]]]:
    """Return the name and holders of each lock that the response describes."""
    if operation.kind == "lock.read" and operation.ok:
        holders = holders_of(operation.answer)
        return [] if holders is None else [(str(operation.arguments["name"]), holders)]
    if operation.kind == "locks.list" and operation.ok:
        return [(str(item["name"]), holders_of(item) or []) for item in listed_locks(operation)]
    if operation.kind.startswith(("election", "sharing")):
        return []  # same error slugs, but covered by other checkers
    name = str(operation.arguments.get("name", operation.arguments.get("key")))
    if operation.slug == "lock-held":
        holders = holders_of(operation.answer)
        return [] if holders is None else [(name, holders)]
    grant = operation.answer.get("grant")
    if operation.slug == "already-held" and isinstance(grant, dict):
        return [(name, [_holder(grant)])]
    return []


def check_result(operation: Operation) -> bool | None:
    """Return whether a token check found the token valid, or None if the check failed."""
    holds = operation.answer.get("holds")
    return holds if operation.ok and isinstance(holds, bool) else None


def session_of(operation: Operation) -> int | None:
    """Return the session that an operation opened or refers to."""
    if operation.kind == "session.open":
        return _number(operation.answer.get("id"))
    if operation.kind.startswith("session."):
        return _number(operation.arguments.get("id"))
    return _number(operation.arguments.get("session"))


def version_of(operation: Operation) -> int | None:
    """Return the ring version in the response."""
    return _number(operation.answer.get("version"))


def ring_members(answer: dict[str, Any]) -> dict[str, float] | None:
    """Return the weight of each member in a ring read."""
    members = answer.get("members")
    if isinstance(members, dict):
        members = [{"id": key, **value} for key, value in members.items()]
    if not isinstance(members, list):
        return None
    found = [item for item in members if isinstance(item, dict) and "id" in item]
    return {str(item["id"]): float(item.get("weight", 1)) for item in found}


def transaction_id(operation: Operation) -> int | None:
    """Return the transaction that an operation began or refers to."""
    if operation.kind == "transaction.begin":
        return _number(operation.answer.get("id"))
    return _number(operation.arguments.get("id"))


@dataclass(frozen=True, slots=True)
class TransactionView:
    """State of a transaction as reported in one response.

    Args:
        decision: "commit", "abort", or None if undecided.
        votes: each participant's vote (None before voting), or None if the response omits votes.
        missing: participants without a vote, if the response lists them.
    """

    operation: Operation
    id: int
    decision: str | None
    reason: str | None
    state: str | None
    votes: dict[str, str | None] | None = None
    acked: frozenset[str] = frozenset()
    missing: tuple[str, ...] = ()


def transaction_views(operation: Operation) -> list[TransactionView]:
    """Return all transaction states in a response."""
    if not operation.kind.startswith("transaction"):
        return []
    if operation.kind == "transactions.list":
        items = operation.answer.get("transactions") if operation.ok else None
        shown = [_seen(operation, item) for item in items or [] if isinstance(item, dict)]
        return [item for item in shown if item is not None]
    if operation.ok or operation.slug in ("transaction-decided", "transaction-open"):
        seen = _seen(operation, operation.answer)
        return [] if seen is None else [seen]
    number = transaction_id(operation)
    if operation.slug == "votes-missing" and number is not None:
        missing = tuple(map(str, operation.answer.get("missing") or ()))
        return [TransactionView(operation, number, None, None, "open", missing=missing)]
    if operation.slug == "vote-conflict" and number is not None:
        participant = str(operation.answer.get("participant"))
        votes = {participant: operation.answer.get("vote")}
        return [TransactionView(operation, number, None, None, "?", votes=votes)]
    return []


def _seen(operation: Operation, shown: dict[str, Any]) -> TransactionView | None:
    number = _number(shown.get("id", operation.arguments.get("id")))
    if number is None or "state" not in shown:
        return None
    participants = shown.get("participants")
    votes, acked = None, frozenset[str]()
    is_bare = shown.get("shrunk") or shown.get("reason") == "forgotten"
    if isinstance(participants, dict) and not is_bare:
        votes = {str(name): entry.get("vote") for name, entry in participants.items()}
        acked = frozenset(str(name) for name, entry in participants.items() if entry.get("acked"))
    return TransactionView(
        operation,
        number,
        shown.get("decision"),
        shown.get("reason"),
        shown.get("state"),
        votes,
        acked,
    )


def _holder(shown: dict[str, Any]) -> Holder:
    return Holder(
        str(shown.get("owner")), _number(shown.get("session")), _number(shown.get("token"))
    )


SIMPLE_OWNER = "simple protocol"
"""Owner reported for locks acquired through the simple protocol."""


def _number(value: Any) -> int | None:
    return value if isinstance(value, int) and not isinstance(value, bool) else None
