"""Lists of the records that an example has left open in a cluster."""

from __future__ import annotations

import json
from typing import Any

from cluster.harness.connect import PLAINTEXT


def _listed(address: str, kind: str, query: str = "") -> list[Any]:
    _, content = PLAINTEXT.request("GET", address, f"/v1/{kind}?{query}", timeout=30)
    return json.loads(content)[kind]


def unfinished(address: str) -> list[Any]:
    """Return the transactions that await a decision or an acknowledgement."""
    states = "open", "committed", "undoing"
    return [one for state in states for one in _listed(address, "transactions", f"state={state}")]


def left_open(address: str) -> list[Any]:
    """Return the sessions, the keys and the unfinished transactions."""
    return [*_listed(address, "sessions"), *_listed(address, "keys"), *unfinished(address)]
