"""The names by which nodes and commands recognize the run of a `Saga`.

A run has the key `{prefix}steps/{saga}/{key}`. The process that executes it holds the lock
`{prefix}steps/{saga}/{transaction id}`.
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from raftcoord.shared.saga_keys import MARKER, saga_prefix

FORGETTING: Final = {"purpose": "forget"}
"""The `meta` with which an operator holds a run's lock. Such a holder is no worker."""
_SAGA: Final = re.compile(f"(?=({MARKER}[^/]+/))")


def saga_prefixes(key: str) -> list[str]:
    """Return each start of a key that can be `{prefix}steps/{saga}/`.

    There are several only if the prefix or the caller's key contains `steps/` too.
    """
    return [key[: match.end(1)] for match in _SAGA.finditer(key)]


def lock_names(view: Mapping[str, Any]) -> list[str]:
    """Return the names that a run's lock can have; none for any other transaction.

    Args:
        view: a transaction as the HTTP API returns it.
    """
    if view.get("ask") != "in_order" or view["decide"] != "auto":
        return []
    if any("callback" in part for part in view["participants"].values()):
        return []
    return [f"{prefix}{view['id']}" for prefix in saga_prefixes(view.get("key", ""))]


def saga_of(key: str) -> str | None:
    """Return the name of the saga of a run's key, or None if it has not that form."""
    prefix = saga_prefix(key)
    return prefix.split("/")[-2] if prefix else None


def saga_infix(name: str) -> str:
    """Return the text that the key of each run of a saga contains, whatever its prefix."""
    return f"{MARKER}{name}/"


def is_saga_prefix(text: str) -> bool:
    """Return whether a text can be `{prefix}steps/{saga}/`."""
    start, _, name = text.removesuffix("/").rpartition("/")
    return text.endswith("/") and bool(name) and f"{start}/".endswith(MARKER)
