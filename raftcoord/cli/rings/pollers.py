"""Columns of `ring members` for the status that the workers of a poller publish.

Any client can write any meta, so a field of the wrong type or size counts as absent.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

MAX_COUNT: Final = 10**9
"""Keys that a worker can plausibly report."""
MAX_ERROR: Final = 200
"""Characters of an error that a worker publishes."""

_Record = dict[str, Any]


def columns_for(members: list[_Record]) -> dict[str, Callable[[Any], object]]:
    """Return the columns of the status, or none if no member is the worker of a poller."""
    if not any(map(_status, members)):
        return {}
    counts = {field: partial(_count, field) for field in ("keys", "failing", "overdue")}
    return {**counts, "listing": _listing, "error": _error}


def _status(member: _Record) -> _Record:
    status = member.get("meta", {}).get("poller")
    return status if isinstance(status, dict) and "keys" in status else {}


def _count(field: str, member: _Record) -> int | None:
    value = _status(member).get(field)
    return value if type(value) is int and 0 <= value <= MAX_COUNT else None


def _listing(member: _Record) -> str | None:
    return "fails" if _status(member).get("listing_fails") is True else None


def _error(member: _Record) -> str | None:
    error = _status(member).get("error")
    return error[:MAX_ERROR] if isinstance(error, str) else None
