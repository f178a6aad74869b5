"""Identity of the cluster that decides the transactions.

The cluster's name is not enough: a new cluster with the same name counts transactions from 1 again,
while databases may still have prepared parts of the old one. So the cluster stores a random id as
the only member of a ring. Backups contain it, so a restored cluster finishes the parts of its
ancestor.
"""

from __future__ import annotations

import secrets
from typing import Final
from urllib.parse import quote
from weakref import WeakKeyDictionary

from raftcoord.client import Client
from raftcoord.errors import UnknownRing, VersionConflict

PREFIX: Final = "raftcoord:"
"""Prefix of the names of all parts, of every cluster."""
RING: Final = "raftcoord/identity"
_TARGET: Final = f"/v1/rings/{quote(RING, safe='')}"
_known: WeakKeyDictionary[Client, tuple[str | None, str]] = WeakKeyDictionary()
"""Cached (cluster name, identity) for each client."""


def prefix_of(client: Client) -> str:
    """Return the prefix of the names of all parts that the client's cluster decides."""
    caller = client._core.caller
    cluster, word = _known.get(client, (None, ""))
    if cluster is None or cluster != caller.cluster:
        word = _word(client)
        _known[client] = caller.cluster, word
    return f"{PREFIX}{word}:"


def _word(client: Client) -> str:
    ask = client._core.ask
    while True:
        try:
            ring = ask("GET", _TARGET).value
        except UnknownRing:
            ask("PUT", _TARGET, {})
            continue
        if ring["members"]:
            return str(ring["members"][0]["id"])
        # The name tells operators which cluster a part in pg_prepared_xacts belongs to.
        name = ask("GET", "/v1/status").value["cluster"]
        word = f"{name}-{secrets.token_hex(6)}"
        try:  # only one of several concurrent clients succeeds
            ask("PUT", f"{_TARGET}/members/{word}", {}, version=ring["version"])
        except VersionConflict:
            continue
