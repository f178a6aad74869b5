"""Identity of the cluster that decides the transactions.

The cluster's name is not enough: a new cluster with the same name may use the same transaction ids,
while databases still have prepared parts of the old one. So the cluster stores a random id as the
only member of a ring. Backups contain it, so a restored cluster finishes the parts of its ancestor.
"""

from __future__ import annotations

import secrets
import time
from functools import partial
from typing import Final, NamedTuple
from urllib.parse import quote
from weakref import WeakKeyDictionary

from raftcoord.client import AsyncClient, Client
from raftcoord.client.extensions import request_with_either
from raftcoord.client.leases import Lease
from raftcoord.contrib.sql.blocking import complete
from raftcoord.errors import UnknownRing, VersionConflict

PREFIX: Final = "raftcoord:"
"""Prefix of the names of all parts, of every cluster."""
RING: Final = "raftcoord/identity"
_TARGET: Final = f"/v1/rings/{quote(RING, safe='')}"
MAX_AGE: Final = 1.0
"""Seconds for which a session reuses the identity. If an operator deletes the ring, recovery takes
the parts that begin within this time for a former cluster's, like those that had already begun."""


class _Fetched(NamedTuple):
    """A prefix, and `time.monotonic()` before its request."""

    prefix: str
    time: float


_fetched: WeakKeyDictionary[Lease, _Fetched] = WeakKeyDictionary()


def prefix_of(client: Client) -> str:
    """Return the result of `fetch_prefix` for a blocking client."""
    return complete(fetch_prefix(client))


async def fetch_prefix(client: Client | AsyncClient) -> str:
    """Return the prefix of the names of all parts that the client's cluster decides.

    It is not cached: a client outlives a cluster that is replaced by one of the same name.
    """
    return f"{PREFIX}{await _fetch_identity(client)}:"


async def prefix_in_session(client: Client | AsyncClient, lease: Lease) -> str:
    """Return the result of `fetch_prefix`, once the cluster has begun a transaction in a session.

    A cluster that replaces another rejects that one's sessions. So the cluster that has accepted
    this session is the one whose identity the session's previous transaction has fetched.
    """
    now = time.monotonic()
    fetched = _fetched.get(lease)
    if fetched is None or now >= fetched.time + MAX_AGE:
        fetched = _Fetched(await fetch_prefix(client), now)
        _fetched[lease] = fetched
    return fetched.prefix


def gid_of(prefix: str, number: int, participant: str) -> str:
    """Return the name of a part. `prefix` comes from `prefix_of`."""
    return f"{prefix}{number}:{participant}"


def cluster_in(gid: str) -> str:
    """Return the cluster's name from the name of a part, or from its prefix."""
    return gid.split(":")[1].rpartition("-")[0]


async def _fetch_identity(client: Client | AsyncClient) -> str:
    request = partial(request_with_either, client)
    while True:
        try:
            ring = (await request("GET", _TARGET)).value
        except UnknownRing:
            await request("PUT", _TARGET, {})
            continue
        if ring["members"]:
            return str(ring["members"][0]["id"])
        # The name tells operators which cluster a prepared part belongs to.
        name = (await request("GET", "/v1/status")).value["cluster"]
        identity = f"{name}-{secrets.token_hex(6)}"
        try:  # only one of several concurrent clients succeeds
            await request("PUT", f"{_TARGET}/members/{identity}", {}, version=ring["version"])
        except VersionConflict:
            continue
