"""The mix of requests, and the names and sizes that the preload and the traffic share."""

from __future__ import annotations

from typing import Final, Literal, get_args

from raftcoord.commands import TransactionBounds, bounds
from raftcoord.commands.locks import DEFAULT_SLOT_RETENTION

Kind = Literal["keys", "slots", "sagas"]
KINDS: Final[tuple[Kind, ...]] = get_args(Kind)

RATES: Final[dict[Kind, int]] = {"keys": 1_000, "slots": 10, "sagas": 150}
"""Requests per second. The keyed writes are acquires and releases of locks, in equal parts."""
RETENTIONS: Final[dict[Kind, int]] = {
    "keys": bounds.IDEMPOTENCY_RETENTION,
    "slots": DEFAULT_SLOT_RETENTION,
    "sagas": TransactionBounds.RETENTION,
}
"""The defaults, in milliseconds."""
OWNER: Final = "web-17/4711"
LOCK_TTL: Final = 30
"""Seconds."""
SLOT_NAME: Final = "webhooks"


def lock_name(number: int) -> str:
    """Return the name of a lock."""
    return f"accounts/{number:010}"


def slot(number: int) -> str:
    """Return a slot, as long as the id of a webhook's event."""
    return f"evt_{number:024}"


def saga_key(number: int) -> str:
    """Return the key of a saga."""
    return f"order/{number:010}"


def saga_meta(number: int) -> dict[str, object]:
    """Return the `meta` of a saga."""
    return {"order": number, "customer": number % 99_991, "cents": 1_999, "currency": "EUR"}
