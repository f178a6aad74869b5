"""Passes signals and cancels from the outbox to the cluster, as votes and rollbacks.

A run's row has decided each of them already, and a row of the kind `wake` only tells the cluster.
So repeats, delays and any sequence are harmless. The relay votes for a wait itself, instead of
making the wait due, because a worker's pause that arrives later would cancel that.

A wake has these arguments:

- `key`, `uid`: the run. A later run with the same key has another `uid`.
- `wait`, `value`: for a signal, the wait's name and result. A cancel has neither.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import quote

from raftcoord.client import Client, extensions
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.errors import Forgotten, OutcomeLost, TransactionDecided, VoteConflict


async def run_named(connection: ClusterConnection, key: str) -> dict[str, Any] | None:
    """Return the view of the run with this key, or None if the cluster has none or has lost it."""
    try:
        response = await connection.request("GET", f"/v1/transactions?key={quote(key, safe='')}")
    except OutcomeLost:
        return None
    return next(iter(response.value["transactions"]), None)


def wake_together(
    client: Client, requests: Sequence[Mapping[str, Any]]
) -> list[int | BaseException | None]:
    """Send wakes concurrently, so that they share a log entry.

    Returns:
        For each wake, the id of its run; None if it had nothing left to do; or its error.
    """
    connection = extensions.connection_in_background(client)

    async def wake_all() -> list[int | BaseException | None]:
        wakes = (_wake(connection, request) for request in requests)
        return await asyncio.gather(*wakes, return_exceptions=True)

    return extensions.run_in_background(client, wake_all())


async def _wake(connection: ClusterConnection, request: Mapping[str, Any]) -> int | None:
    view = await run_named(connection, request["key"])
    if view is None or view["decision"] is not None:
        return None
    if view.get("uid") != request.get("uid", view.get("uid")):
        return None
    target = f"/v1/transactions/{view['id']}"
    with suppress(TransactionDecided, VoteConflict, Forgotten, OutcomeLost):
        if "wait" in request:
            vote = {
                "participant": request["wait"],
                "vote": "commit",
                "result": request.get("value"),
            }
            await connection.request("POST", f"{target}/votes", vote, repeatable=True)
        else:
            await connection.request("POST", f"{target}/rollback", repeatable=True)
        return int(view["id"])
    return None
